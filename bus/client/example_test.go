package client_test

import (
	"bytes"
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/seal"
	"unibus.internal/bus/wire/protocol"
)

// These examples need a cluster, so TestMain skips them. TestSDK in test/rooms compiles this file
// alone, and runs them as a user who is not an admin.

// Publish a message to a room, and receive it.
func Example() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cfg, err := client.Environment(os.Getenv)
	if err != nil {
		log.Fatal(err)
	}
	if _, err := cfg.API.CreateRoom(ctx, bus.NewRoom{Room: "lobby"}); err != nil {
		log.Fatal(err)
	}

	conn, err := client.Dial(ctx, cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer conn.Close()
	room, err := conn.Room(ctx, "lobby")
	if err != nil {
		log.Fatal(err)
	}

	messages := make(chan client.Message, 1)
	sub, err := room.Subscribe(ctx, client.SubscribeOptions{}, func(m client.Message) { messages <- m })
	if err != nil {
		log.Fatal(err)
	}
	defer sub.Unsubscribe()

	if _, err := room.Publish(ctx, "hello", []byte("hi all")); err != nil {
		log.Fatal(err)
	}
	m := <-messages
	fmt.Printf("%s: %s\n", m.Topic, m.Data)
	// Output:
	// hello: hi all
}

// In a durable room, Publish returns the sequence number once a majority of the nodes has stored
// the message.
func ExampleRoom_Publish() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cfg, err := client.Environment(os.Getenv)
	if err != nil {
		log.Fatal(err)
	}
	newRoom := bus.NewRoom{Room: "deploys", Durable: true}
	if _, err := cfg.API.CreateRoom(ctx, newRoom); err != nil {
		log.Fatal(err)
	}

	conn, err := client.Dial(ctx, cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer conn.Close()
	room, err := conn.Room(ctx, "deploys")
	if err != nil {
		log.Fatal(err)
	}

	for _, text := range []string{"started", "finished"} {
		seq, err := room.Publish(ctx, "deploy.web", []byte(text))
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println("stored as", seq)
	}

	history, err := room.History(ctx, client.MessageQuery{})
	if err != nil {
		log.Fatal(err)
	}
	for _, m := range history {
		fmt.Printf("%d %s: %s\n", m.Seq, m.Topic, m.Data)
	}
	// Output:
	// stored as 1
	// stored as 2
	// 1 deploy.web: started
	// 2 deploy.web: finished
}

// Keep many messages in flight, and then wait for all of their acks.
func ExampleRoom_PublishAsync() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cfg, err := client.Environment(os.Getenv)
	if err != nil {
		log.Fatal(err)
	}
	newRoom := bus.NewRoom{Room: "samples", Durable: true}
	if _, err := cfg.API.CreateRoom(ctx, newRoom); err != nil {
		log.Fatal(err)
	}

	conn, err := client.Dial(ctx, cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer conn.Close()
	room, err := conn.Room(ctx, "samples")
	if err != nil {
		log.Fatal(err)
	}

	var futures []*client.PublishFuture
	for n := range 100 {
		futures = append(futures, room.PublishAsync(ctx, client.OutgoingMessage{Topic: "load", Data: fmt.Append(nil, n)}))
	}
	var last uint64
	for _, future := range futures {
		seq, err := future.Wait(ctx)
		if err != nil {
			log.Fatal(err)
		}
		last = max(last, seq)
	}
	fmt.Println("last sequence number:", last)
	// Output:
	// last sequence number: 100
}

// Replay a durable room from its oldest message, filtered by topic.
func ExampleRoom_Subscribe() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cfg, err := client.Environment(os.Getenv)
	if err != nil {
		log.Fatal(err)
	}
	newRoom := bus.NewRoom{Room: "logs", Durable: true}
	if _, err := cfg.API.CreateRoom(ctx, newRoom); err != nil {
		log.Fatal(err)
	}

	conn, err := client.Dial(ctx, cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer conn.Close()
	room, err := conn.Room(ctx, "logs")
	if err != nil {
		log.Fatal(err)
	}

	for _, topic := range []string{"error.db", "info.db", "error.web"} {
		if _, err := room.Publish(ctx, topic, []byte("details")); err != nil {
			log.Fatal(err)
		}
	}

	messages := make(chan client.Message, 3)
	opts := client.SubscribeOptions{From: client.FromStart(), Topic: "error.>"}
	sub, err := room.Subscribe(ctx, opts, func(m client.Message) { messages <- m })
	if err != nil {
		log.Fatal(err)
	}
	defer sub.Unsubscribe()
	for range 2 {
		m := <-messages
		fmt.Println(m.Seq, m.Topic)
	}
	// Output:
	// 1 error.db
	// 3 error.web
}

// Resume after a restart without missing a message.
func ExampleFromCursor() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cfg, err := client.Environment(os.Getenv)
	if err != nil {
		log.Fatal(err)
	}
	newRoom := bus.NewRoom{Room: "jobs", Durable: true}
	if _, err := cfg.API.CreateRoom(ctx, newRoom); err != nil {
		log.Fatal(err)
	}

	conn, err := client.Dial(ctx, cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer conn.Close()
	room, err := conn.Room(ctx, "jobs")
	if err != nil {
		log.Fatal(err)
	}

	// A real program saves the cursor in a file or a database.
	next, at, err := room.Cursor(ctx, client.FromNow())
	if err != nil {
		log.Fatal(err)
	}
	for _, job := range []string{"backup", "cleanup"} {
		// This job is published while there is no subscription.
		if _, err := room.Publish(ctx, "job", []byte(job)); err != nil {
			log.Fatal(err)
		}

		messages := make(chan client.Message, 2)
		opts := client.SubscribeOptions{From: client.FromCursor(next, at)}
		sub, err := room.Subscribe(ctx, opts, func(m client.Message) { messages <- m })
		if err != nil {
			log.Fatal(err)
		}
		m := <-messages
		fmt.Printf("processed %s\n", m.Data)
		next, at = m.Next, m.Time // only after the message is processed
		sub.Unsubscribe()
	}
	// Output:
	// processed backup
	// processed cleanup
}

// Send a request and wait for the first reply. The responder is usually another program.
func ExampleRoom_Request() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cfg, err := client.Environment(os.Getenv)
	if err != nil {
		log.Fatal(err)
	}
	if _, err := cfg.API.CreateRoom(ctx, bus.NewRoom{Room: "services"}); err != nil {
		log.Fatal(err)
	}

	conn, err := client.Dial(ctx, cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer conn.Close()
	room, err := conn.Room(ctx, "services")
	if err != nil {
		log.Fatal(err)
	}

	responder, err := room.Subscribe(ctx, client.SubscribeOptions{Topic: "upper"}, func(m client.Message) {
		if !m.IsRequest() {
			return
		}
		if err := room.Reply(ctx, m, bytes.ToUpper(m.Data)); err != nil {
			log.Print(err)
		}
	})
	if err != nil {
		log.Fatal(err)
	}
	defer responder.Unsubscribe()

	reply, err := room.Request(ctx, "upper", []byte("ping"))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s\n", reply.Data)
	// Output:
	// PING
}

// Work on the jobs of a queue. A job that is terminated becomes a dead letter.
func ExampleQueue_Consume() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cfg, err := client.Environment(os.Getenv)
	if err != nil {
		log.Fatal(err)
	}
	newRoom := bus.NewRoom{Room: "images", Durable: true, Retention: bus.Retention{Jobs: true}}
	if _, err := cfg.API.CreateRoom(ctx, newRoom); err != nil {
		log.Fatal(err)
	}

	conn, err := client.Dial(ctx, cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer conn.Close()
	room, err := conn.Room(ctx, "images")
	if err != nil {
		log.Fatal(err)
	}
	queue, err := room.CreateQueue(ctx, client.QueueConfig{Name: "resize", MaxDeliver: 3})
	if err != nil {
		log.Fatal(err)
	}
	for _, file := range []string{"cat.jpg", "notes.txt"} {
		if _, err := room.Publish(ctx, "resize", []byte(file)); err != nil {
			log.Fatal(err)
		}
	}

	working, stop := context.WithCancel(ctx)
	defer stop()
	err = queue.Consume(working, client.ConsumeOptions{}, func(job *client.Job) {
		var err error
		if bytes.HasSuffix(job.Data, []byte(".jpg")) {
			fmt.Printf("resized %s\n", job.Data)
			err = job.Ack(ctx)
		} else {
			err = job.Term(ctx, "not an image")
			stop()
		}
		if err != nil {
			log.Print(err)
		}
	})
	if err != nil {
		log.Fatal(err)
	}

	letter, _, err := room.Last(ctx, "unibus.dead.resize.2")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s: %s\n", letter.Data, letter.Header.Get(protocol.DeadLetterReasonHeader))
	// Output:
	// resized cat.jpg
	// notes.txt: terminated: not an image
}

// Send live requests. The responders are usually other programs, which may use any NATS client.
func ExampleRoom_RequestMany() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cfg, err := client.Environment(os.Getenv)
	if err != nil {
		log.Fatal(err)
	}
	if _, err := cfg.API.CreateRoom(ctx, bus.NewRoom{Room: "hosts"}); err != nil {
		log.Fatal(err)
	}

	conn, err := client.Dial(ctx, cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer conn.Close()
	room, err := conn.Room(ctx, "hosts")
	if err != nil {
		log.Fatal(err)
	}

	_, err = room.RequestOne(ctx, "status", nil)
	fmt.Println(err)

	for range 2 {
		responder, err := room.SubscribeRequests(ctx, client.ResponderOptions{Topic: "status"}, func(m client.Message) {
			if err := room.Reply(ctx, m, []byte("healthy")); err != nil {
				log.Print(err)
			}
		})
		if err != nil {
			log.Fatal(err)
		}
		defer responder.Unsubscribe()
	}

	for response, err := range room.RequestMany(ctx, "status", nil, client.RequestOptions{Max: 2}) {
		if err != nil {
			fmt.Println(err)
			return
		}
		fmt.Printf("%s\n", response.Data)
	}
	// Output:
	// topic status of room hosts has no responders
	// healthy
	// healthy
}

// With DialConfig.Keys, an encrypted room works like any other. The servers store only ciphertext.
func ExampleNewKeys() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cfg, err := client.Environment(os.Getenv)
	if err != nil {
		log.Fatal(err)
	}
	keys, err := client.NewKeys(client.KeysConfig{
		API:      cfg.API,
		Identity: cfg.Identity.(seal.Identity),
		Trust:    client.MemoryTrust(), // a real program uses FileTrust, which survives a restart
		OnAlert:  func(a client.Alert) { log.Print(a.Room, ": ", a.Err) },
	})
	if err != nil {
		log.Fatal(err)
	}
	if _, err := keys.PublishEncryptionKey(ctx); err != nil {
		log.Fatal(err)
	}
	newRoom := bus.NewRoom{Room: "credentials", Durable: true, Encrypted: true}
	if _, err := cfg.API.CreateRoom(ctx, newRoom); err != nil {
		log.Fatal(err)
	}
	// The first epoch gives the room its key.
	if _, err := keys.Rekey(ctx, "credentials", client.RekeyOptions{}); err != nil {
		log.Fatal(err)
	}
	cfg.Keys = keys

	conn, err := client.Dial(ctx, cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer conn.Close()
	room, err := conn.Room(ctx, "credentials")
	if err != nil {
		log.Fatal(err)
	}

	secret := []byte("the new door code")
	if _, err := room.Publish(ctx, "note", secret); err != nil {
		log.Fatal(err)
	}
	decrypted, err := room.History(ctx, client.MessageQuery{})
	if err != nil {
		log.Fatal(err)
	}
	stored, _, err := cfg.API.Messages(ctx, "credentials", client.MessageQuery{})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("members read: %s\n", decrypted[0].Data)
	fmt.Println("servers can read it:", bytes.Contains(stored[0].Data, secret))
	// Output:
	// members read: the new door code
	// servers can read it: false
}

// Upload a file to a room, list the room's files, and download it.
func ExampleClient_PutBlob() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cfg, err := client.Environment(os.Getenv)
	if err != nil {
		log.Fatal(err)
	}
	newRoom := bus.NewRoom{Room: "reports", Durable: true}
	if _, err := cfg.API.CreateRoom(ctx, newRoom); err != nil {
		log.Fatal(err)
	}

	content := strings.NewReader("all systems up")
	if _, err := cfg.API.PutBlob(ctx, "reports", "daily.txt", content, client.BlobOptions{}); err != nil {
		log.Fatal(err)
	}
	list, err := cfg.API.Blobs(ctx, "reports")
	if err != nil {
		log.Fatal(err)
	}
	for _, file := range list.Blobs {
		fmt.Println(file.Name, file.Size)
	}

	var downloaded bytes.Buffer
	if _, err := cfg.API.GetBlob(ctx, "reports", "daily.txt", &downloaded, client.BlobOptions{}); err != nil {
		log.Fatal(err)
	}
	fmt.Println(downloaded.String())
	// Output:
	// daily.txt 14
	// all systems up
}

// With BlobOptions.Keys, the client encrypts and decrypts the files of an encrypted room.
func ExampleClient_GetBlob_encrypted() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cfg, err := client.Environment(os.Getenv)
	if err != nil {
		log.Fatal(err)
	}
	keys, err := client.NewKeys(client.KeysConfig{
		API:      cfg.API,
		Identity: cfg.Identity.(seal.Identity),
		Trust:    client.MemoryTrust(), // a real program uses FileTrust, which survives a restart
		OnAlert:  func(a client.Alert) { log.Print(a.Room, ": ", a.Err) },
	})
	if err != nil {
		log.Fatal(err)
	}
	if _, err := keys.PublishEncryptionKey(ctx); err != nil {
		log.Fatal(err)
	}
	newRoom := bus.NewRoom{Room: "contracts", Durable: true, Encrypted: true}
	if _, err := cfg.API.CreateRoom(ctx, newRoom); err != nil {
		log.Fatal(err)
	}
	// The first epoch gives the room its key.
	if _, err := keys.Rekey(ctx, "contracts", client.RekeyOptions{}); err != nil {
		log.Fatal(err)
	}

	opts := client.BlobOptions{Keys: keys}
	if _, err := cfg.API.PutBlob(ctx, "contracts", "terms.txt", strings.NewReader("confidential"), opts); err != nil {
		log.Fatal(err)
	}
	var downloaded bytes.Buffer
	info, err := cfg.API.GetBlob(ctx, "contracts", "terms.txt", &downloaded, opts)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(info.Name, downloaded.String())
	// Output:
	// terms.txt confidential
}

// Invite another user to a room, and tell errors apart by their code.
func ExampleClient_SetMember() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cfg, err := client.Environment(os.Getenv)
	if err != nil {
		log.Fatal(err)
	}
	if _, err := cfg.API.CreateRoom(ctx, bus.NewRoom{Room: "incidents"}); err != nil {
		log.Fatal(err)
	}

	for _, user := range []string{"bob", "nobody"} {
		change, err := cfg.API.SetMember(ctx, "incidents", user, bus.Writer)
		switch {
		case bus.CodeOf(err) == bus.NotFound:
			fmt.Println(user, "is not a user")
		case err != nil:
			log.Fatal(err)
		case change.Invited:
			fmt.Println(user, "is invited")
		default: // admins add members without an invitation
			fmt.Println(user, "is a member")
		}
	}
	// Output:
	// bob is invited
	// nobody is not a user
}
