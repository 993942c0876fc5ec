// A writer with TiKV's Go client. ../../faults/main.py describes its input and output.
package main

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"os"

	"github.com/pingcap/log"
	"github.com/tikv/client-go/v2/config"
	"github.com/tikv/client-go/v2/rawkv"
	"github.com/tikv/client-go/v2/txnkv"
	"go.uber.org/zap"
)

var (
	ctx   = context.Background()
	input = bufio.NewScanner(os.Stdin)
)

func nextKeys() [][]byte {
	fmt.Println("ready")
	if !input.Scan() {
		os.Exit(0)
	}
	return bytes.Fields([]byte(input.Text()))
}

func commit(client *txnkv.Client, mode string) error {
	txn, err := client.Begin()
	if err != nil {
		return err
	}
	defer txn.Rollback()
	txn.SetPessimistic(mode == "pessimistic")
	txn.SetEnableAsyncCommit(mode == "async")
	keys := nextKeys()
	if txn.IsPessimistic() {
		if err := txn.LockKeysWithWaitTime(ctx, 1000, keys...); err != nil {
			return err
		}
	}
	for _, key := range keys {
		if err := txn.Set(key, key); err != nil {
			return err
		}
	}
	return txn.Commit(ctx)
}

func main() {
	log.SetLevel(zap.FatalLevel)
	mode := os.Args[1]
	schedulers := []string{os.Getenv("PD_ADDRS")}
	raw, err := rawkv.NewClient(ctx, schedulers, config.Security{})
	if err != nil {
		panic(err)
	}
	client, err := txnkv.NewClient(schedulers)
	if err != nil {
		panic(err)
	}
	for {
		if mode == "raw" {
			keys := nextKeys()
			err = raw.BatchPut(ctx, keys, keys)
		} else {
			err = commit(client, mode)
		}
		if err == nil {
			fmt.Println("ok")
		} else {
			fmt.Println("failed")
		}
	}
}
