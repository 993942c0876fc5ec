package main

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"os"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	ctx := context.Background()
	client, err := clientv3.NewFromURL(cmp.Or(os.Getenv("ETCD_URL"), "http://127.0.0.1:2384"))
	check(err)
	// The session renews a lease. If the process dies, its lock and its leadership end with that lease.
	session, err := concurrency.NewSession(client, concurrency.WithTTL(10))
	check(err)
	defer session.Close()

	mutex := concurrency.NewMutex(session, "report")
	check(mutex.Lock(ctx))
	fmt.Println("holding the lock")
	check(mutex.Unlock(ctx))

	election := concurrency.NewElection(session, "leader")
	check(election.Campaign(ctx, "ada"))
	leader, err := election.Leader(ctx)
	check(err)
	fmt.Println("the leader is", string(leader.Kvs[0].Value))
}
