package limits

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"tinykv/tests/clients/etcd-layer/cluster"
)

func TestALeaseExpiresAlthoughItsGatewayRestarts(t *testing.T) {
	const ttl, uptime = 15 * time.Second, 10 * time.Second
	c := cluster.Start(t, cluster.Options{})
	f := fixture{t, cluster.Connect(t, c.Endpoints...), c}
	granted := time.Now()
	lease, err := f.Grant(t.Context(), int64(ttl.Seconds()))
	cluster.Must(t, err)
	f.fill("leased/", 1, "", clientv3.WithLease(lease.ID))
	started := time.Now()
	cluster.WaitUntil(t, "the lease has expired", func() bool {
		if time.Since(started) > uptime {
			c.Gateways[0].Kill()
			c.Gateways[0].Start()
			started = time.Now()
			c.AwaitHealth()
		}
		return f.count("leased/") == 0
	})
	if lived := time.Since(granted); lived < ttl {
		t.Errorf("it has expired after %v", lived)
	}
}

func decode(t *testing.T, c *cluster.Cluster, rows any, command string) {
	output, err := c.Ctl(command, "--output", "json")
	cluster.Must(t, err)
	cluster.Must(t, json.Unmarshal([]byte(output), rows))
}

// lose destroys the keys of the layer from one letter to before another. Each region must have one replica.
func lose(t *testing.T, c *cluster.Cluster, from, to string) {
	const prefix = `\xfftinykv-etcd/`
	c.MustCtl("split", prefix+from)
	c.MustCtl("split", prefix+to)
	var stores []struct {
		Store   int
		Address string
	}
	decode(t, c, &stores, "stores")
	ids := make([]string, len(stores))
	for _, store := range stores {
		ids[store.Address[len(store.Address)-1]-'0'] = fmt.Sprint(store.Store)
	}
	var regions []struct {
		Region int
		Stores string
	}
	cluster.WaitUntil(t, "the scheduler knows the splits", func() bool {
		decode(t, c, &regions, "regions")
		return len(regions) == 3
	})
	for i, region := range regions {
		if source, target := region.Stores, ids[i%2]; source != target {
			c.MustCtl("move-peer", fmt.Sprint(region.Region), source, target)
		}
	}
	for _, store := range c.Stores {
		store.Kill()
	}
	c.MustCtl("recover", c.Directories[0], c.Directories[2], "--yes", "--lost", ids[1])
	c.Stores[0].Start()
	c.Stores[2].Start()
}

func TestNoKeyOutlivesItsLeaseAfterARecovery(t *testing.T) {
	for name, letters := range map[string][2]string{"attachments": {"a", "b"}, "leases": {"l", "m"}} {
		t.Run(name, func(t *testing.T) {
			settings := []string{"replication.max-replicas=1", "schedule.region-schedule-limit=0"}
			c := cluster.Start(t, cluster.Options{Scheduler: settings})
			f := fixture{t, cluster.Connect(t, c.Endpoints...), c}
			lease, err := f.Grant(t.Context(), 3600)
			cluster.Must(t, err)
			f.fill("leased/", 200, "", clientv3.WithLease(lease.ID))
			f.fill("kept/", 3, "")
			lose(t, c, letters[0], letters[1])
			cluster.WaitUntil(t, "the leases are repaired", func() bool {
				// It names its next key until it has finished.
				progress, err := c.Ctl("get", `\xfftinykv-etcd/r`)
				return err == nil && !strings.Contains(progress, "tinykv-etcd/k") && !strings.Contains(progress, "tinykv-etcd/l")
			})
			if name == "attachments" {
				if f.count("leased/") != 200 {
					t.Error("the keys have not waited for their lease")
				}
				_, err := f.Revoke(t.Context(), lease.ID)
				cluster.Must(t, err)
			}
			if leased, kept := f.count("leased/"), f.count("kept/"); leased != 0 || kept != 3 {
				t.Errorf("%d keys with the lease, and %d without", leased, kept)
			}
		})
	}
}

func TestCertificatesAndRoles(t *testing.T) {
	c := cluster.StartSecure(t)
	// put writes a key with gRPC and in the JSON form, and returns the two outcomes.
	put := func(scheme string, config *tls.Config, timeout time.Duration) (codes.Code, int) {
		url := scheme + strings.TrimPrefix(c.Endpoint, "https")
		client, err := clientv3.New(clientv3.Config{Endpoints: []string{url}, TLS: config, Logger: zap.NewNop()})
		cluster.Must(t, err)
		defer client.Close()
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		defer cancel()
		_, err = client.Put(ctx, "key", "")
		web := http.Client{Transport: &http.Transport{TLSClientConfig: config}}
		response, failure := web.Post(url+"/v3/kv/put", "", strings.NewReader(`{"key": "a2V5"}`))
		if failure != nil {
			return status.Code(err), 0
		}
		defer response.Body.Close()
		return status.Code(err), response.StatusCode
	}
	if code, web := put("https", c.As("client-ada"), cluster.Patience); code != codes.OK || web != http.StatusOK {
		t.Errorf("a client gets %v and %d", code, web)
	}
	if code, web := put("https", c.As("viewer-bob"), cluster.Patience); code != codes.PermissionDenied || web != http.StatusForbidden {
		t.Errorf("a viewer gets %v and %d", code, web)
	}
	put("https", c.Anonymous(), time.Second)
	put("http", nil, time.Second)
	written, err := cluster.Connect(t, c.Endpoints...).Get(t.Context(), "key")
	if cluster.Must(t, err); written.Kvs[0].Version != 2 {
		t.Errorf("the key has %d versions, but only two puts were permitted", written.Kvs[0].Version)
	}
}
