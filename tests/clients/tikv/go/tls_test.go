package clients

import (
	"context"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/tikv/client-go/v2/config"
)

func TestRolesHoldOverTLS(t *testing.T) {
	c := startCluster(t, "--stores=1", "--tls")
	directory := filepath.Join(c.dir, "certificates")
	become := func(role string) {
		c.ctl(nil, "cert", "client", "ada", "--role", role, "--directory", directory)
		own := filepath.Join(directory, role+"-ada")
		t.Cleanup(config.UpdateGlobal(func(settings *config.Config) {
			settings.Security = config.NewSecurity(filepath.Join(directory, "ca.pem"), own+".pem", own+"-key.pem", nil)
		}))
	}
	// The client retries a denied request until its timeout.
	briefly := func() context.Context {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		t.Cleanup(cancel)
		return ctx
	}
	key := []byte("a")

	become("client")
	client, raw := c.txnClient(), c.rawClient()
	require.NoError(t, begin(t, client, "a=1").Commit(ctx))
	require.NoError(t, raw.Put(ctx, key, []byte("1")))
	requireRows(t, client, "a=1")
	_, err := client.GC(ctx, begin(t, client).StartTS())
	require.ErrorContains(t, err, "PermissionDenied")

	become("viewer")
	viewer := c.rawClient()
	_, err = viewer.Get(briefly(), key)
	require.Error(t, err)
	_, _, err = viewer.CompareAndSwap(briefly(), key, []byte("1"), []byte("2"))
	require.Error(t, err)
	value, err := raw.Get(ctx, key)
	require.NoError(t, err)
	require.Equal(t, "1", string(value))

	become("admin")
	_, err = c.txnClient().GC(ctx, begin(t, client).StartTS())
	require.NoError(t, err)
}
