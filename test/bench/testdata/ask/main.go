// Command ask is the smallest program that sends a request on bare NATS and prints a number of responses.
//
//	ask URL CA SEED SUBJECT COUNT
package main

import (
	"fmt"
	"log"
	"os"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"
)

func main() {
	identity, err := nats.NkeyOptionFromSeed(os.Args[3])
	check(err)
	count, err := strconv.Atoi(os.Args[5])
	check(err)
	nc, err := nats.Connect(os.Args[1], nats.RootCAs(os.Args[2]), identity)
	check(err)
	responses, err := nc.SubscribeSync(nc.NewInbox())
	check(err)
	check(nc.PublishRequest(os.Args[4], responses.Subject, nil))
	for range count {
		m, err := responses.NextMsg(10 * time.Second)
		check(err)
		fmt.Printf("%s\n", m.Data)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
