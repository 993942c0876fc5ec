// Package clients tests real TinyKV processes through TiKV's official Go client.
package clients

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pingcap/log"
	"github.com/stretchr/testify/require"
	"github.com/tikv/client-go/v2/config"
	"github.com/tikv/client-go/v2/rawkv"
	"github.com/tikv/client-go/v2/txnkv"
	"go.uber.org/zap"
)

// patience is the timeout of each wait for an expected event.
const patience = time.Minute

var ctx = context.Background()

func init() {
	// The client logs every retry.
	if os.Getenv("CLIENT_LOG") == "" {
		log.SetLevel(zap.FatalLevel)
	}
}

// A cluster is a playground that runs until the end of a test.
type cluster struct {
	t                       *testing.T
	dir, scheduler, console string
}

func program(name string, arguments ...string) *exec.Cmd {
	return exec.Command(filepath.Join(os.Getenv("BIN"), name), arguments...)
}

func startCluster(t *testing.T, options ...string) *cluster {
	c := &cluster{t: t, dir: t.TempDir()}
	options = append(options, "--dir", c.dir, "--scheduler-port=0", "--store-port=0", "--console-port=0", "--etcd-port=0")
	playground := program("tinykv-playground", options...)
	playground.Stderr = os.Stderr
	// A test that exceeds its time limit runs no clean-up.
	playground.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	output, err := playground.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, playground.Start())
	t.Cleanup(func() {
		_ = playground.Process.Signal(syscall.SIGTERM)
		if err := playground.Wait(); err != nil {
			t.Errorf("the playground or one of its servers failed: %v", err)
		}
		if t.Failed() {
			c.printWarnings()
		}
	})
	for lines := bufio.NewScanner(output); lines.Scan(); {
		if _, url, found := strings.Cut(lines.Text(), "in your browser: "); found {
			c.console = url
		}
		if rest, found := strings.CutPrefix(lines.Text(), "  scheduler "); found {
			c.scheduler = strings.Fields(rest)[0]
			break
		}
	}
	require.NotEmpty(t, c.scheduler, "the playground did not start")
	return c
}

func (c *cluster) printWarnings() {
	files, _ := filepath.Glob(filepath.Join(c.dir, "logs", "*.log"))
	for _, file := range files {
		text, _ := os.ReadFile(file)
		lines := regexp.MustCompile(`.*(WARN|ERROR|panic).*`).FindAllString(string(text), -1)
		c.t.Logf("%s:\n%s", filepath.Base(file), strings.Join(lines[max(0, len(lines)-10):], "\n"))
	}
}

func (c *cluster) rawClient() *rawkv.Client {
	client, err := rawkv.NewClient(ctx, []string{c.scheduler}, config.GetGlobalConfig().Security)
	require.NoError(c.t, err)
	c.t.Cleanup(func() { client.Close() })
	return client.SetAtomicForCAS(true)
}

func (c *cluster) txnClient() *txnkv.Client {
	client, err := txnkv.NewClient([]string{c.scheduler})
	require.NoError(c.t, err)
	c.t.Cleanup(func() { client.Close() })
	return client
}

// ctl runs tinykv-ctl, and decodes its output into result unless that is nil.
func (c *cluster) ctl(result any, arguments ...string) {
	c.t.Helper()
	command := program("tinykv-ctl", append([]string{"--scheduler", c.scheduler, "-o", "json"}, arguments...)...)
	var problem strings.Builder
	command.Stderr = &problem
	output, err := command.Output()
	require.NoError(c.t, err, "%v: %s", arguments, &problem)
	if result != nil {
		require.NoError(c.t, json.Unmarshal(output, result))
	}
}

// http sends a request to the playground's console or gateway, and returns the body, also of an error.
func (c *cluster) http(method, path, body string) ([]byte, error) {
	request, err := http.NewRequest(method, c.console+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set("X-TinyKV-Console", "1")
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if response.StatusCode >= 300 {
		err = fmt.Errorf("%s: %s", response.Status, text)
	}
	return text, err
}

type region struct{ Region, Leader uint64 }

func (c *cluster) regions() (regions []region) {
	c.ctl(&regions, "regions")
	return regions
}

func waitUntil(t *testing.T, what string, holds func() bool) {
	t.Helper()
	waitAtMost(t, patience, what, holds)
}

func waitAtMost(t *testing.T, limit time.Duration, what string, holds func() bool) {
	t.Helper()
	for start := time.Now(); !holds(); time.Sleep(50 * time.Millisecond) {
		require.Less(t, time.Since(start), limit, "waiting until %s", what)
	}
}
