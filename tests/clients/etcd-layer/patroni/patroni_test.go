// Package patroni lets Patroni elect the primary of two PostgreSQL servers, through the JSON form of the API.
package patroni

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"tinykv/tests/clients/etcd-layer/cluster"
)

// PostgreSQL does not run as root.
const nobody = 65534

type node struct {
	*cluster.Process
	host, bin, data string
}

func startNode(t *testing.T, name string, endpoints []string) *node {
	bins, _ := filepath.Glob("/usr/lib/postgresql/*/bin")
	dir, err := os.MkdirTemp("", "tinykv-patroni-")
	cluster.Must(t, err)
	n := &node{host: cluster.Loopback(), bin: bins[len(bins)-1], data: filepath.Join(dir, "data")}
	t.Cleanup(func() {
		n.killPostgres()
		cluster.WaitUntil(t, "the data is removed", func() bool { return os.RemoveAll(dir) == nil })
	})
	config := filepath.Join(dir, "patroni.yml")
	cluster.Must(t, os.WriteFile(config, fmt.Appendf(nil, `
scope: test
name: %[1]s
restapi: {listen: "%[2]s:12008", connect_address: "%[2]s:12008"}
etcd3: {hosts: "%[3]s"}
bootstrap:
  dcs: {ttl: 20, loop_wait: 2, retry_timeout: 8, postgresql: {use_pg_rewind: true}}
  initdb: [data-checksums, {auth: trust}]
  pg_hba: ["host all all 127.0.0.0/8 trust", "host replication all 127.0.0.0/8 trust"]
postgresql:
  listen: "%[2]s:12432"
  connect_address: "%[2]s:12432"
  bin_dir: %[4]s
  data_dir: %[5]s/data
  pgpass: %[5]s/pgpass
  parameters: {unix_socket_directories: %[5]s}
  authentication: {superuser: {username: postgres}, replication: {username: replicator}}
`, name, n.host, strings.ReplaceAll(strings.Join(endpoints, ","), "http://", ""), n.bin, dir), 0o644))
	if os.Geteuid() == 0 {
		cluster.Must(t, os.Chown(dir, nobody, nobody))
	}
	n.Process = cluster.Run(t, name, func() *exec.Cmd {
		command := exec.Command("patroni", config)
		command.Dir, command.Env = dir, []string{"PATH=/usr/bin:/bin", "HOME=" + dir}
		if os.Geteuid() == 0 {
			command.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
		}
		return command
	})
	return n
}

// killPostgres ends the server that Patroni has started, without a checkpoint.
func (n *node) killPostgres() {
	text, _ := os.ReadFile(filepath.Join(n.data, "postmaster.pid"))
	line, _, _ := strings.Cut(string(text), "\n")
	if pid, err := strconv.Atoi(line); err == nil {
		_ = syscall.Kill(pid, syscall.SIGQUIT)
	}
}

// holds returns whether the server responds, and a condition is true there.
func (n *node) holds(condition string) bool {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	output, _ := exec.CommandContext(ctx, filepath.Join(n.bin, "psql"), "-h", n.host, "-p", "12432", "-U", "postgres", "-Atc", "select "+condition).Output()
	return string(output) == "t\n"
}

func (n *node) isPrimary() bool { return n.holds("not pg_is_in_recovery()") }

func TestFailover(t *testing.T) {
	c := cluster.Start(t, cluster.Options{Gateways: 2})
	nodes := [2]*node{startNode(t, "first", c.Endpoints), startNode(t, "second", c.Endpoints)}
	var observer sync.WaitGroup
	t.Cleanup(observer.Wait)
	observer.Go(func() {
		for ; t.Context().Err() == nil; time.Sleep(100 * time.Millisecond) {
			// A server does not become the primary twice within these three queries.
			if nodes[0].isPrimary() && nodes[1].isPrimary() && nodes[0].isPrimary() {
				t.Error("there are two primaries")
			}
		}
	})
	settle := func() (primary, replica *node) {
		cluster.WaitUntil(t, "a replica follows a primary", func() bool {
			primary, replica = nodes[0], nodes[1]
			if replica.isPrimary() {
				primary, replica = replica, primary
			}
			return primary.holds("count(*) = 1 from pg_stat_replication where state = 'streaming' and application_name = '" + replica.Name + "'")
		})
		return primary, replica
	}
	for range cluster.Size(3, 1) {
		settle()
		stop := c.InjectFaults(2*time.Second, func() string { return fmt.Sprint("/service/test/m", time.Now().Unix()) })
		primary, replica := settle()
		primary.Kill()
		primary.killPostgres()
		killed := time.Now()
		cluster.WaitUntil(t, "the replica is promoted", replica.isPrimary)
		t.Logf("%s has taken over after %v", replica.Name, time.Since(killed).Round(time.Second))
		primary.Start()
		stop()
	}

	primary, _ := settle()
	for _, gateway := range c.Gateways {
		gateway.Kill()
	}
	cluster.WaitUntil(t, "the primary steps down without its lease", func() bool { return !primary.isPrimary() })
	for _, gateway := range c.Gateways {
		gateway.Start()
	}
	settle()
}
