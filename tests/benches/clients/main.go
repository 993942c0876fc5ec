// Runs one workload of go-ycsb, and prints the operations per second.
//
//	ycsb tikv|etcd PROPERTY=VALUE...
//
// Workloads, threads and drivers are go-ycsb's. Its own binary would also compile the drivers of twenty other databases.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/magiconair/properties"
	_ "github.com/pingcap/go-ycsb/db/etcd"
	_ "github.com/pingcap/go-ycsb/db/tikv"
	"github.com/pingcap/go-ycsb/pkg/client"
	"github.com/pingcap/go-ycsb/pkg/measurement"
	_ "github.com/pingcap/go-ycsb/pkg/workload"
	"github.com/pingcap/go-ycsb/pkg/ycsb"
	tikverr "github.com/tikv/client-go/v2/error"
)

const warmUp = time.Second

// counted counts the operations that succeed. Any error but a write conflict ends the process.
type counted struct {
	ycsb.Workload
	done atomic.Int64
}

func (c *counted) DoInsert(ctx context.Context, db ycsb.DB) error {
	check(c.Workload.DoInsert(ctx, db))
	return nil
}

func (c *counted) DoTransaction(ctx context.Context, db ycsb.DB) error {
	err := c.Workload.DoTransaction(ctx, db)
	if !tikverr.IsErrWriteConflict(err) {
		check(err)
		c.done.Add(1)
	}
	return err
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	settings := properties.MustLoadString(strings.Join(os.Args[2:], "\n"))
	measurement.InitMeasure(settings)
	core, err := ycsb.GetWorkloadCreator("core").Create(settings)
	check(err)
	db, err := ycsb.GetDBCreator(os.Args[1]).Create(settings)
	check(err)
	workload := &counted{Workload: core}
	threads := client.NewClient(settings, workload, db)
	if !settings.GetBool("dotransactions", true) {
		threads.Run(context.Background())
		return
	}
	go threads.Run(context.Background())
	time.Sleep(warmUp)
	before, start := workload.done.Load(), time.Now()
	time.Sleep(time.Duration(settings.MustGetInt("seconds")) * time.Second)
	fmt.Printf("rate %.0f\n", float64(workload.done.Load()-before)/time.Since(start).Seconds())
}
