package clients

// The Go client in its three modes, and our own client behind the gateway, move money between the same accounts.
//
// Every snapshot must have the same total balance. A sum cannot show that a whole transfer was lost, or that a failed one happened,
// so each account also counts its withdrawals, and the total must agree with what the clients were told.

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/txnkv"
	"github.com/tikv/client-go/v2/txnkv/transaction"
)

const accounts = 24

// Expected errors: from contention, faults and GC.
var explained = regexp.MustCompile(`(?i)conflict|deadlock|lock wait timeout|TxnLockNotFound|rolled back|` +
	`region unavailable|safe point|GC life time`)

type bank struct {
	*workload
	cluster *cluster
	client  *txnkv.Client
}

func account(number int) []byte { return fmt.Appendf(nil, "account%02d", number) }

func twoAccounts() [2][]byte {
	order := rand.Perm(accounts)
	return [2][]byte{account(order[0]), account(order[1])}
}

func (b bank) parse(value []byte) (balance, withdrawals int) {
	_, err := fmt.Sscan(string(value), &balance, &withdrawals)
	assert.NoError(b.t, err, "the value of an account is %q", value)
	return balance, withdrawals
}

// moved returns the values of two accounts after a transfer.
func (b bank) moved(values [2][]byte) [2][]byte {
	amount := 1 + rand.N(1000)
	from, fromCount := b.parse(values[0])
	to, toCount := b.parse(values[1])
	return [2][]byte{fmt.Append(nil, from-amount, fromCount+1), fmt.Append(nil, to+amount, toCount)}
}

// lock takes a pessimistic lock, and returns the latest value.
func lock(client *txnkv.Client, txn *txnkv.KVTxn, key []byte, waitMillis int64) ([]byte, error) {
	now, err := client.GetTimestamp(ctx)
	if err != nil {
		return nil, err
	}
	options := kv.NewLockCtx(now, waitMillis, time.Now())
	options.InitReturnValues(1)
	err = txn.LockKeys(ctx, options, key)
	return options.Values[string(key)].Value, err
}

func (b bank) read(txn *txnkv.KVTxn, key []byte) ([]byte, error) {
	if txn.IsPessimistic() {
		return lock(b.client, txn, key, 500)
	}
	entry, err := txn.Get(ctx, key)
	return entry.Value, err
}

func (b bank) transfer(pessimistic, onePhase bool) error {
	txn, err := b.client.Begin()
	if err != nil {
		return err
	}
	defer txn.Rollback()
	txn.SetPessimistic(pessimistic)
	// With both, the client uses one phase within a region, and async commit across regions.
	txn.SetEnable1PC(onePhase)
	txn.SetEnableAsyncCommit(onePhase)
	keys, values := twoAccounts(), [2][]byte{}
	for i, key := range keys {
		if values[i], err = b.read(txn, key); err != nil {
			return err
		}
	}
	for i, value := range b.moved(values) {
		assert.NoError(b.t, txn.Set(keys[i], value))
	}
	if err := txn.Commit(ctx); err != nil {
		return err
	}
	b.note("committed")
	switch {
	case pessimistic:
		b.note("pessimistic")
	case transaction.TxnProbe{KVTxn: txn}.GetCommitter().IsOnePC():
		b.note("one phase")
	default:
		b.note("two phases")
	}
	return nil
}

func (b bank) transferWithOurClient() (err error) {
	keys, values := twoAccounts(), [2][]byte{}
	for i, key := range keys {
		if values[i], err = b.cluster.http("GET", "/v1/keys/"+string(key), ""); err != nil {
			return err
		}
	}
	pairs := func(values [2][]byte) string {
		return fmt.Sprintf(`[{"key":%q,"value":%q},{"key":%q,"value":%q}]`, keys[0], values[0], keys[1], values[1])
	}
	body, err := b.cluster.http("POST", "/v1/txn", `{"if":`+pairs(values)+`,"put":`+pairs(b.moved(values))+`}`)
	var response struct {
		Held    bool
		Outcome string
	}
	err = errors.Join(err, json.Unmarshal(body, &response))
	if response.Outcome == "unknown" {
		return tikverr.ErrResultUndetermined
	}
	if response.Held {
		b.note("committed")
		b.note("our client")
	}
	return err
}

// audit checks a new snapshot, and returns its number of transfers.
func (b bank) audit() (transfers int, err error) {
	acknowledged := b.count("committed")
	txn, err := b.client.Begin()
	if err != nil {
		return 0, err
	}
	defer txn.Rollback()
	rows, err := scan(txn.GetSnapshot(), "account", "b", rand.N(2) == 0)
	if err != nil {
		return 0, err
	}
	sum := 0
	for _, row := range rows {
		_, value, _ := strings.Cut(row, "=")
		balance, withdrawals := b.parse([]byte(value))
		sum, transfers = sum+balance, transfers+withdrawals
	}
	if len(rows) != accounts || sum != 0 || transfers < acknowledged {
		return 0, fmt.Errorf("the sum is %d, with %d of %d transfers: %q", sum, transfers, acknowledged, rows)
	}
	b.note("audit")
	return transfers, nil
}

func (b bank) run(operation func() error) {
	b.repeat(func() {
		switch err := operation(); {
		case err == nil:
		case tikverr.IsErrorUndetermined(err):
			b.note("unknown")
		case errors.As(err, new(*tikverr.ErrDeadlock)):
			b.note("deadlock")
		case explained.MatchString(err.Error()):
			b.note(explained.FindString(err.Error()))
		case b.count("unexplained") < 10:
			b.note("unexplained")
			b.t.Error(err)
		}
	})
}

func TestBankKeepsItsMoney(t *testing.T) {
	c := startCluster(t)
	b := bank{cluster: c, client: c.txnClient(), workload: newWorkload(t)}
	for number := range accounts {
		require.NoError(t, begin(t, b.client, string(account(number))+"=0 0").Commit(ctx))
	}
	for _, onePhase := range []bool{false, true} {
		b.run(func() error { return b.transfer(false, onePhase) })
		b.run(func() error { return b.transfer(true, onePhase) })
		b.run(b.transferWithOurClient)
	}
	b.run(func() error { _, err := b.audit(); return err })
	progress := func() { b.await("two phases", "one phase", "pessimistic", "our client", "audit") }
	for range *rounds {
		c.disturb(progress, string(account(accounts/2)))
		var collected struct{ Removed int }
		c.ctl(&collected, "gc", "--keep", "0s")
		require.Positive(t, collected.Removed)
	}
	progress()
	b.stop()
	transfers, err := b.audit()
	require.NoError(t, err)
	require.LessOrEqual(t, transfers, b.count("committed")+b.count("unknown"), "a failed transfer happened")
	require.Positive(t, b.count("conflict"))
	c.ctl(nil, "check")
}
