package clients

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/tikv/client-go/v2/rawkv"
)

func words(text string) [][]byte { return bytes.Fields([]byte(text)) }

func TestRawCallsAcrossRegions(t *testing.T) {
	c := startCluster(t, "--stores=1")
	c.ctl(nil, "split", "--raw", "c")
	c.ctl(nil, "split", "--raw", "e")
	client := c.rawClient()
	shown := func(keys, values [][]byte, err error) string {
		require.NoError(t, err)
		return fmt.Sprintf("%s %s", keys, bytes.Join(values, nil))
	}
	require.NoError(t, client.BatchPut(ctx, words("a b c d e f g"), words("1 2 3 4 5 6 7")))
	values, err := client.BatchGet(ctx, words("f missing a"))
	require.NoError(t, err)
	require.Equal(t, [][]byte{[]byte("6"), nil, []byte("1")}, values)
	require.Equal(t, "[b c d e] 2345", shown(client.Scan(ctx, []byte("b"), []byte("f"), 10)))
	require.Equal(t, "[e d c b] 5432", shown(client.ReverseScan(ctx, []byte("f"), []byte("b"), 10)))
	require.Equal(t, "[a b c] ", shown(client.Scan(ctx, nil, nil, 3, rawkv.ScanKeyOnly())))
	require.NoError(t, client.DeleteRange(ctx, []byte("b"), []byte("d")))
	require.NoError(t, client.BatchDelete(ctx, words("a f")))
	require.NoError(t, client.Delete(ctx, []byte("e")))
	require.NoError(t, client.PutWithTTL(ctx, []byte("h"), []byte("8"), 600))
	require.NoError(t, client.BatchPutWithTTL(ctx, words("i j"), words("9 0"), []uint64{600, 0}))
	for key, expected := range map[string]uint64{"h": 600, "i": 600, "j": 0} {
		ttl, err := client.GetKeyTTL(ctx, []byte(key))
		require.NoError(t, err)
		require.InDelta(t, expected, *ttl, 60)
	}
	require.Equal(t, "[d g h i j] 47890", shown(client.Scan(ctx, nil, nil, 10)))
}

func TestASwapTellsAnEmptyValueFromAMissingKey(t *testing.T) {
	client := startCluster(t, "--stores=1").rawClient()
	empty := []byte{}
	for _, step := range []struct {
		expected, found []byte
		swapped         bool
	}{{empty, nil, false}, {nil, nil, true}, {nil, empty, false}, {empty, empty, true}} {
		found, swapped, err := client.CompareAndSwap(ctx, []byte("key"), step.expected, empty)
		require.NoError(t, err)
		require.Equal(t, step.found, found)
		require.Equal(t, step.swapped, swapped)
	}
}
