// Writes two keys in one transaction and reads them again, with TiKV's official Go client.
//
// Start a cluster with `make playground`, and then run `go run .` in this directory.
package main

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"os"
	"strings"

	clientlog "github.com/pingcap/log"
	"github.com/tikv/client-go/v2/txnkv"
	"go.uber.org/zap"
)

func main() {
	clientlog.SetLevel(zap.ErrorLevel)
	schedulers := cmp.Or(os.Getenv("PD_ADDRS"), "127.0.0.1:2379")
	client, err := txnkv.NewClient(strings.Split(schedulers, ","))
	check(err)
	defer client.Close()

	writer, err := client.Begin()
	check(err)
	check(writer.Set([]byte("apple"), []byte("red")))
	check(writer.Set([]byte("banana"), []byte("yellow")))
	check(writer.Commit(context.Background()))

	reader, err := client.Begin()
	check(err)
	defer reader.Rollback()
	rows, err := reader.Iter([]byte("a"), []byte("c"))
	check(err)
	defer rows.Close()
	for rows.Valid() {
		fmt.Printf("%s: %s\n", rows.Key(), rows.Value())
		check(rows.Next())
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
