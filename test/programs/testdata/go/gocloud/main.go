// Command gocloud uses gocloud.dev/pubsub, whose only setting is NATS_SERVER_URL:
//
//	gocloud send URL TEXT
//	gocloud receive URL
//
// receive prints each message on a line, followed by its metadata "source".
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"gocloud.dev/pubsub"
	_ "gocloud.dev/pubsub/natspubsub"
)

func main() {
	ctx := context.Background()
	switch args := os.Args[1:]; {
	case len(args) == 3 && args[0] == "send":
		send(ctx, args[1], args[2])
	case len(args) == 2 && args[0] == "receive":
		receive(ctx, args[1])
	default:
		log.Fatal("usage: gocloud send URL TEXT | gocloud receive URL")
	}
}

// send never returns. The library cannot flush its connection, so a message could be lost if the program ended.
func send(ctx context.Context, url, text string) {
	topic, err := pubsub.OpenTopic(ctx, url)
	if err != nil {
		log.Fatal(err)
	}
	message := &pubsub.Message{Body: []byte(text), Metadata: map[string]string{"source": "gocloud"}}
	if err := topic.Send(ctx, message); err != nil {
		log.Fatal(err)
	}
	select {}
}

func receive(ctx context.Context, url string) {
	subscription, err := pubsub.OpenSubscription(ctx, url)
	if err != nil {
		log.Fatal(err)
	}
	for {
		message, err := subscription.Receive(ctx)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Fprintf(os.Stdout, "%s from %s\n", message.Body, message.Metadata["source"])
		message.Ack()
	}
}
