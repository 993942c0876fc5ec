package cluster

import (
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
)

// A proxy stands in front of a store, so that a test can cut a link without the right to change the firewall.
type proxy struct{ cut atomic.Pointer[cut] }

// A cut holds back the traffic of one process. Its connections stay open, as they do when a network loses packets.
type cut struct {
	pid    int
	healed <-chan struct{}
}

// Cut separates a gateway from some stores, until heal is called or the gateway restarts. It needs Options.Proxies,
// and replaces any earlier cut of these stores.
func (c *Cluster) Cut(gateway int, stores ...int) (heal func()) {
	ctx, heal := context.WithCancel(c.t.Context())
	for _, store := range stores {
		c.proxies[store].cut.Store(&cut{c.Gateways[gateway].command.Process.Pid, ctx.Done()})
	}
	return heal
}

func startProxy(t testing.TB, address, store string) *proxy {
	listener, err := net.Listen("tcp", address)
	Must(t, err)
	t.Cleanup(func() { listener.Close() })
	p := new(proxy)
	go func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			go p.serve(client, store)
		}
	}()
	return p
}

func (p *proxy) serve(client net.Conn, address string) {
	store, err := net.Dial("tcp", address)
	if err != nil {
		client.Close()
		return
	}
	socket := sync.OnceValue(func() string { return remoteSocket(client) })
	forward := func(from, to net.Conn) {
		defer to.Close()
		var checked *cut
		for buffer := make([]byte, 64<<10); ; {
			count, readErr := from.Read(buffer)
			if current := p.cut.Load(); current != checked {
				if checked = current; owns(current.pid, socket()) {
					<-current.healed
				}
			}
			if _, err := to.Write(buffer[:count]); err != nil || readErr != nil {
				return
			}
		}
	}
	go forward(store, client)
	forward(client, store)
}

// remoteSocket returns the name in /proc of the other end of a connection. Its address would not tell the processes
// apart, because they all connect from 127.0.0.1.
func remoteSocket(connection net.Conn) string {
	notation := func(address net.Addr) string {
		tcp := address.(*net.TCPAddr)
		return fmt.Sprintf("%08X:%04X ", binary.NativeEndian.Uint32(tcp.IP.To4()), tcp.Port)
	}
	// Linux may skip a row if the table changes while it is read.
	for range 5 {
		table, _ := os.ReadFile("/proc/net/tcp")
		if _, rest, found := strings.Cut(string(table), notation(connection.RemoteAddr())+notation(connection.LocalAddr())); found {
			inode := strings.Fields(rest)[6]
			return "socket:[" + inode + "]"
		}
	}
	return ""
}

func owns(pid int, socket string) bool {
	descriptors, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
	return slices.ContainsFunc(descriptors, func(path string) bool {
		target, err := os.Readlink(path)
		return err == nil && target == socket
	})
}
