// Package cluster starts the processes that the tests need: TinyKV with gateways, and etcd.
package cluster

import (
	"cmp"
	"context"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// Patience is the timeout of each wait for an expected event.
const Patience = 3 * time.Minute

// Records is the prefix of the layer's records, in the notation of tinykv-ctl.
const Records = `\xfftinykv-etcd/k`

// Size returns the full size of a test, or the short one for CI.
func Size(full, quick int) int {
	if os.Getenv("QUICK") != "" {
		return quick
	}
	return full
}

// Seed returns the variable SEED, or a new seed. It logs the seed, so that a failed test can be repeated.
func Seed(t testing.TB) uint64 {
	seed, err := strconv.ParseUint(os.Getenv("SEED"), 10, 64)
	if err != nil {
		seed = rand.Uint64()
	}
	t.Logf("SEED=%d", seed)
	return seed
}

// Must ends the test after an error.
func Must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// WaitUntil polls a condition.
func WaitUntil(t testing.TB, what string, holds func() bool) {
	t.Helper()
	for start := time.Now(); !holds(); time.Sleep(50 * time.Millisecond) {
		if time.Since(start) > Patience {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

// Loopback returns an address of its own for a test. Its ports stay free while a process restarts.
func Loopback() string {
	return fmt.Sprintf("127.%d.%d.%d", 1+rand.IntN(250), rand.IntN(250), 1+rand.IntN(250))
}

// A Process runs until the end of a test, and can be killed and restarted.
type Process struct {
	t       testing.TB
	Name    string
	log     string
	prepare func() *exec.Cmd
	command *exec.Cmd
}

// Run starts a process. The end of its log is printed if the test fails.
func Run(t testing.TB, name string, prepare func() *exec.Cmd) *Process {
	p := &Process{t: t, Name: name, log: filepath.Join(t.TempDir(), name+".log"), prepare: prepare}
	t.Cleanup(func() {
		p.Kill()
		text, _ := os.ReadFile(p.log)
		if regexp.MustCompile(`(?m)panicked at|thread \S+ panicked|^panic:|Observed a panic`).Match(text) {
			t.Errorf("%s has panicked", name)
		}
		if t.Failed() {
			lines := regexp.MustCompile(`(?m).*(warn |WARN|error +|ERROR|panic|^E\d).*`).FindAllString(string(text), -1)
			for _, line := range lines[max(0, len(lines)-8):] {
				t.Logf("%s: %s", name, line)
			}
		}
	})
	p.Start()
	return p
}

// Program returns the command of a process. A relative path is one of our binaries.
func Program(path string, arguments ...string) func() *exec.Cmd {
	if !filepath.IsAbs(path) {
		path = filepath.Join(os.Getenv("BIN"), path)
	}
	return func() *exec.Cmd { return exec.Command(path, arguments...) }
}

// Start starts the process again.
func (p *Process) Start() {
	log, err := os.OpenFile(p.log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	Must(p.t, err)
	defer log.Close()
	p.command = p.prepare()
	p.command.Stdout, p.command.Stderr = log, log
	if p.command.SysProcAttr == nil {
		p.command.SysProcAttr = &syscall.SysProcAttr{}
	}
	// A test that exceeds its time limit runs no clean-up.
	p.command.SysProcAttr.Pdeathsig = syscall.SIGKILL
	Must(p.t, p.command.Start())
}

// Kill ends the process without warning.
func (p *Process) Kill() { p.End(syscall.SIGKILL) }

// End sends a signal, and waits for the end of the process.
func (p *Process) End(signal syscall.Signal) {
	if p.command != nil {
		p.Signal(signal)
		_ = p.command.Wait()
		p.command = nil
	}
}

// Signal sends a signal.
func (p *Process) Signal(signal syscall.Signal) { _ = p.command.Process.Signal(signal) }

// PeakMiB returns the largest resident size of the process so far.
func (p *Process) PeakMiB() int { return p.memoryMiB("VmHWM:") }

// ResidentMiB returns the resident size of the process.
func (p *Process) ResidentMiB() int { return p.memoryMiB("VmRSS:") }

func (p *Process) memoryMiB(field string) (mib int) {
	_, rest, _ := strings.Cut(p.proc("status"), field)
	_, err := fmt.Sscan(rest, &mib)
	Must(p.t, err)
	return mib >> 10
}

// CPUTime returns the time that all threads of the process have run.
func (p *Process) CPUTime() time.Duration {
	_, rest, _ := strings.Cut(p.proc("stat"), ") ")
	var user, system time.Duration
	_, err := fmt.Sscan(strings.Join(strings.Fields(rest)[11:], " "), &user, &system)
	Must(p.t, err)
	return (user + system) * 10 * time.Millisecond
}

func (p *Process) proc(file string) string {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/%s", p.command.Process.Pid, file))
	Must(p.t, err)
	return string(text)
}

// A Cluster has a scheduler, three stores and some gateways.
type Cluster struct {
	t testing.TB
	// Address is that of the scheduler.
	Address   string
	Scheduler *Process
	Stores    []*Process
	Gateways  []*Process
	// Directories and StoreAddresses are those of the stores.
	Directories, StoreAddresses []string
	// Endpoints are the URLs of etcd's API, and Sites are those of the HTTP API.
	Endpoints, Sites []string
	proxies          []*proxy
}

// Options has the loopback address, the number of gateways, and settings as NAME=VALUE.
type Options struct {
	Host                      string
	Gateways                  int
	Scheduler, Store, Gateway []string
	// IsMeasured keeps the default of the setting cores. Otherwise half of the tests run as if on 16 cores.
	IsMeasured bool
	// Proxies sends all traffic to the stores through the test, so that Cut can stop it.
	Proxies bool
}

// Set returns the arguments of a server, followed by the flags for its settings.
func Set(settings []string, arguments ...string) []string {
	for _, setting := range settings {
		arguments = append(arguments, "--set", setting)
	}
	return arguments
}

// Start returns a cluster with three stores.
func Start(t testing.TB, options Options) *Cluster {
	host := cmp.Or(options.Host, Loopback())
	port := func(number int) string { return fmt.Sprintf("%s:%d", host, number) }
	c := &Cluster{t: t, Address: port(12000)}
	if !options.IsMeasured {
		cores := "cores=" + cmp.Or(os.Getenv("CORES"), []string{"2", "16"}[crc32.ChecksumIEEE([]byte(t.Name()))%2])
		for _, settings := range []*[]string{&options.Scheduler, &options.Store, &options.Gateway} {
			*settings = append([]string{cores}, *settings...)
		}
	}
	c.Scheduler = Run(t, "scheduler", Program("tinyscheduler-server", Set(options.Scheduler,
		"--data-dir", t.TempDir(), "--client-urls", "http://"+c.Address, "--status-addr", port(12001), "--http-addr", port(12002))...))
	for i := range 3 {
		c.Directories = append(c.Directories, t.TempDir())
		c.StoreAddresses = append(c.StoreAddresses, port(12010+i))
		settings := options.Store
		if options.Proxies {
			c.proxies = append(c.proxies, startProxy(t, port(12060+i), c.StoreAddresses[i]))
			settings = append([]string{"advertise-addr=" + port(12060+i)}, settings...)
		}
		c.Stores = append(c.Stores, Run(t, fmt.Sprint("store", i), Program("tinykv-server", Set(settings,
			"--path", c.Directories[i], "--scheduler", c.Address, "--addr", c.StoreAddresses[i], "--status-addr", port(12020+i))...)))
	}
	for i := range max(1, options.Gateways) {
		c.Endpoints = append(c.Endpoints, "http://"+port(12030+i))
		c.Sites = append(c.Sites, "http://"+port(12040+i))
	}
	for i := range c.Endpoints {
		urls := strings.Join(append(c.Endpoints[i:len(c.Endpoints):len(c.Endpoints)], c.Endpoints[:i]...), ",")
		c.Gateways = append(c.Gateways, Run(t, fmt.Sprint("gateway", i), Program("tinykv-gateway", Set(options.Gateway, "--scheduler", c.Address,
			"--addr", port(12040+i), "--etcd-addr", port(12030+i), "--set", "etcd.advertise-urls="+urls)...)))
	}
	c.AwaitHealth()
	return c
}

// AwaitHealth waits until the cluster has no problem, and each gateway serves.
func (c *Cluster) AwaitHealth() {
	WaitUntil(c.t, "the cluster is healthy", func() bool {
		_, err := c.Ctl("status")
		return err == nil
	})
	awaitEndpoints(c.t, c.Endpoints)
}

func awaitEndpoints(t testing.TB, endpoints []string) {
	for _, endpoint := range endpoints {
		awaitEndpoint(t, http.DefaultClient, endpoint)
	}
}

func awaitEndpoint(t testing.TB, client *http.Client, endpoint string) {
	WaitUntil(t, endpoint+" serves", func() bool {
		response, err := client.Get(endpoint + "/health")
		return err == nil && response.Body.Close() == nil && response.StatusCode == http.StatusOK
	})
}

// Ctl runs tinykv-ctl.
func (c *Cluster) Ctl(arguments ...string) (string, error) {
	output, err := Program("tinykv-ctl", append([]string{"--scheduler", c.Address}, arguments...)...)().CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%v: %w: %s", arguments, err, output)
	}
	return string(output), err
}

// MustCtl runs tinykv-ctl, which must succeed.
func (c *Cluster) MustCtl(arguments ...string) {
	c.t.Helper()
	_, err := c.Ctl(arguments...)
	Must(c.t, err)
}

// InjectFaults kills or pauses one process after the other, and splits a region at a key of splitKey each time. With
// proxies, it also cuts a link for a moment. The returned function ends this, and fails the test unless
// each kind of process was hit and a region has split.
func (c *Cluster) InjectFaults(pause time.Duration, splitKey func() string) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	faults, splits := 0, 0
	go func() {
		defer close(done)
		kinds := [][]*Process{c.Stores, c.Gateways, {c.Scheduler}}
		for ; ctx.Err() == nil || faults < len(kinds); faults++ {
			time.Sleep(pause)
			if _, err := c.Ctl("split", Records+splitKey()); err == nil {
				splits++
			}
			if len(c.proxies) > 0 {
				time.AfterFunc(rand.N(pause), c.Cut(rand.IntN(len(c.Gateways)), rand.IntN(len(c.Stores))))
			}
			kind := kinds[faults%len(kinds)]
			victim := kind[rand.IntN(len(kind))]
			outage := rand.N(4 * time.Second)
			if faults >= len(kinds) && rand.IntN(3) == 0 {
				victim.Signal(syscall.SIGSTOP)
				time.Sleep(outage)
				victim.Signal(syscall.SIGCONT)
				continue
			}
			victim.Kill()
			time.Sleep(outage)
			victim.Start()
		}
	}()
	end := func() { cancel(); <-done }
	c.t.Cleanup(end)
	return func() {
		end()
		c.t.Logf("%d faults, %d splits", faults, splits)
		if splits == 0 {
			c.t.Error("no region has split")
		}
		awaitEndpoints(c.t, c.Endpoints)
	}
}

// StartEtcd returns the endpoints of a real etcd.
func StartEtcd(t testing.TB, members int, arguments ...string) []string {
	endpoints, _ := StartEtcdProcesses(t, members, arguments...)
	return endpoints
}

// StartEtcdProcesses also returns the members.
func StartEtcdProcesses(t testing.TB, members int, arguments ...string) (endpoints []string, processes []*Process) {
	host := Loopback()
	var peers []string
	for i := range members {
		peers = append(peers, fmt.Sprintf("m%d=http://%s:%d", i, host, 12100+i))
		endpoints = append(endpoints, fmt.Sprintf("http://%s:%d", host, 12110+i))
	}
	for i, peer := range peers {
		name, url, _ := strings.Cut(peer, "=")
		processes = append(processes, Run(t, "etcd-"+name, Program(os.Getenv("ETCD"), append([]string{"--name", name, "--data-dir", t.TempDir(),
			"--listen-peer-urls", url, "--initial-advertise-peer-urls", url, "--initial-cluster", strings.Join(peers, ","),
			"--listen-client-urls", endpoints[i], "--advertise-client-urls", endpoints[i], "--log-level", "error"}, arguments...)...)))
	}
	awaitEndpoints(t, endpoints)
	return endpoints, processes
}

// Connect returns a client of etcd.
func Connect(t testing.TB, endpoints ...string) *clientv3.Client {
	return ConnectWith(t, clientv3.Config{}, endpoints...)
}

// ConnectWith returns a client of etcd that has, for example, a certificate or a password.
func ConnectWith(t testing.TB, config clientv3.Config, endpoints ...string) *clientv3.Client {
	config.Endpoints, config.Logger, config.MaxCallSendMsgSize = endpoints, zap.NewNop(), 16<<20
	client, err := clientv3.New(config)
	Must(t, err)
	t.Cleanup(func() { client.Close() })
	return client
}
