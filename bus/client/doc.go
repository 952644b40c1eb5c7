// Package client is the Go SDK for unibus, a secure message bus built on NATS. It has three entry points:
//
//   - [ConnectAccount] opens an ordinary NATS connection to an application account.
//   - [Dial] opens a [Conn] for messaging in rooms, which are named channels with a member list.
//   - [New] creates a [Client] for managing users, rooms and files over HTTPS.
//
// The examples below omit error handling.
//
// # Application accounts
//
// An application account is a NATS account with its own subjects and streams. Once an admin has granted your user
// access, connect to it and use nats.go as usual, including JetStream:
//
//	cfg, err := client.Environment(os.Getenv)
//	nc, err := client.ConnectAccount(cfg, "shop")
//	defer nc.Close()
//	err = nc.Publish("orders.created", []byte("4711"))
//
// [Environment] finds the cluster's addresses, its CA and your key. It reads them from the credential in
// UNIBUS_CREDENTIAL (see "unibusctl credential create"), or from the profile that "unibusctl join" saved.
//
// # Rooms
//
// To use a room that you are a member of, call [Dial] and then [Conn.Room]. The connection stays open until you close
// it:
//
//	cfg, err := client.Environment(os.Getenv) // or a DialConfig of your own
//	conn, err := client.Dial(ctx, cfg)
//	defer conn.Close()
//	room, err := conn.Room(ctx, "ops")
//	sub, err := room.Subscribe(ctx, client.SubscribeOptions{}, func(m client.Message) {
//		fmt.Println(m.Sender, m.Topic, string(m.Data))
//	})
//	defer sub.Unsubscribe()
//	_, err = room.Publish(ctx, "disk", []byte("full"))
//
// For a complete application, see docs/rooms/go-sdk.md. You can also fill in a [DialConfig] yourself:
//
//	id, err := sig.ParseIdentity(seed) // one line SU..., from unibusctl identity new
//	cfg := client.DialConfig{
//		URLs:     []string{"tls://n1.example.org:4250", "tls://n2.example.org:4250"},
//		CAFile:   "client-ca.crt", // read again at each connect
//		Identity: id,
//		API:      api, // a Client, see below; Conn.Room needs it
//	}
//
// If you leave out API, you can still use [Conn.Publish] and [Conn.Subscribe] in rooms that are neither durable nor
// encrypted.
//
// Unless a room is durable, it delivers each message at most once, and only to members who are connected at the time.
// See [Dial] for what happens when a server fails.
//
// In any room, use [Room.PublishAsync] to send many messages without waiting for each result.
//
// # Durable rooms
//
// A durable room stores its messages. [Room.Publish] returns once a majority of nodes have stored the message.
// [Room.Subscribe] can start from now, a sequence number, a time or the oldest message. It delivers every message once
// and preserves each sender's order, even if nodes fail:
//
//	room, err := conn.Room(ctx, "ops") // from: unibusctl room create ops --durable
//	seq, err := room.Publish(ctx, "deploy", []byte("begins"))
//	opts := client.SubscribeOptions{From: client.FromTime(yesterday), Topic: "log.>"}
//	sub, err := room.Subscribe(ctx, opts, func(m client.Message) {
//		fmt.Println(m.Seq, m.Time, m.Sender, m.Topic, string(m.Data))
//	})
//	defer sub.Unsubscribe()
//
// To read stored messages a page at a time, use [Room.History].
//
// # Work queues
//
// A [Queue] distributes a job room's messages to workers, who need write access to the room. Each job is
// retried until a worker acknowledges it, or until it is set aside as a failed job (a dead letter):
//
//	queue, err := room.CreateQueue(ctx, client.QueueConfig{Name: "resize"}) // an owner; workers call room.Queue
//	err = queue.Consume(ctx, client.ConsumeOptions{}, func(job *client.Job) {
//		err := job.Ack(job.Context()) // or Nak, NakWithDelay, Term
//	})
//
// # Requests
//
// For NATS-style request-reply, send a live request. It reaches the room's writers who are subscribed to its topic,
// whether they use this package or another NATS client. It is never stored, and only the requester sees the responses:
//
//	sub, err := room.SubscribeRequests(ctx, client.ResponderOptions{Topic: "upper"}, func(m client.Message) {
//		err := room.Reply(ctx, m, bytes.ToUpper(m.Data))
//	})
//	response, err := room.RequestOne(ctx, "upper", []byte("ping")) // RequestMany collects many
//
// Live requests aren't available in encrypted rooms. There, use
// [Room.Request], which works everywhere but publishes the request to all members. [Room.Reply] answers both kinds of
// request, always within the same room.
//
// # Encrypted rooms
//
// Only the members of an encrypted room can read its messages and files. Create a [Keys] and set it as DialConfig.Keys,
// and the Room encrypts and decrypts automatically. This example also sets up a room:
//
//	keys, err := client.NewKeys(client.KeysConfig{
//		API: c, Identity: id, Trust: client.FileTrust("alice.nk.trust"),
//		OnAlert: func(a client.Alert) { log.Print(a.Room, a.Err) },
//	})
//	vault := bus.NewRoom{Room: "vault", RoomOptions: bus.RoomOptions{Encrypted: true}}
//	_, err = c.CreateRoom(ctx, vault)
//	_, err = keys.Rekey(ctx, "vault", client.RekeyOptions{}) // its first key
//	_, _, err = keys.AddMember(ctx, "vault", "bob", bus.Writer)
//
// The client doesn't trust the servers' key data. It verifies the signatures and checks that the data is consistent
// with what it has seen before. On a mismatch, it returns bus.Forbidden and calls KeysConfig.OnAlert.
//
// Only a room owner can share the room key, using [Keys.AddMember] or RekeyOptions.Admit. The servers can't. An invited
// user calls [Keys.Accept], and receives the key as soon as an owner is connected.
//
// When a member leaves, any connected owner's Conn replaces the room key. To replace it immediately, call [Keys.Rekey].
// A client won't publish until it has the latest key.
//
// An admin can appoint a new owner, who can read all messages from then on. Every client reports this through OnAlert
// until its user has verified the room's fingerprint (see [Appointed]).
//
// To replace a user's identity key, call [Keys.Successor] as the old identity and pass the result to
// [Client.ReplaceKey]. Then call [Keys.Inherit] to transfer the room keys from the old identity to the new one.
//
// # Management over HTTPS
//
// Use a [Client] to manage users, invites, rooms and members, and to read the audit log. It signs each request, and
// works from any host that can reach a node:
//
//	c, err := client.New(client.Config{
//		URLs:     []string{"https://n1.example.org:8470", "https://n2.example.org:8470"},
//		CAFile:   "client-ca.crt", // read again at each connect
//		Identity: id,
//	})
//	defer c.Close()
//	change, err := c.SetMember(ctx, "ops", "alice", bus.Writer)
//
// Unless you are an admin, adding a new member only invites them, and Change.Invited is true. They are notified through
// DialConfig.OnInvited, and join by calling [Client.AcceptRoom].
//
// You can identify a user by username (called a handle in the API), or by public key as an nkey or 64 hex digits.
// docs/reference/openapi.json lists who may call each route.
//
// A call that changes access waits until all services have stopped using the old state. If that can't be confirmed in
// time, the change is still made, but Change.Verified is false. Repeat the call to confirm it. This doesn't work for
// AddUser and CreateRoom, which return bus.Conflict the second time.
//
// # Errors
//
// Apart from the NATS errors that ConnectAccount passes on, errors have the type *bus.Error, which contains a code, a
// message and a hint. Use bus.CodeOf to get the code.
//
// bus.Unavailable means that no node can answer right now, or that the outcome is unknown. bus.NotFound means that the
// object doesn't exist or that you aren't allowed to see it. A timeout is never reported as NotFound.
//
// # Retries
//
// Any node can serve any request. A Client keeps using the node that last responded. It moves to the next if that node
// is unreachable, overloaded (status 429) or unavailable (502, 503 or 504), or if the response is lost. Each attempt
// gets a new signature.
//
// Reads are always retried. If the response to a change is lost, the change may already have been made, so the Client
// retries it only if it is idempotent. Each method documents whether it is retried. Those that aren't return
// bus.Unavailable, with a message saying that the change may have been made.
//
// If a node rejects a request because your clock is wrong, the Client signs it again using the node's time.
//
// # Limits
//
// Every call returns when its context is done. An attempt takes at most 5 s for a read and 18 s for a change. A Client
// makes up to three attempts, or one per node in larger clusters. It doesn't follow redirects, and only uses a proxy as
// a fallback (see Config.Proxy). It is safe for concurrent use.
//
// # Related packages
//
// The SDK includes three other packages:
//
//   - [unibus.internal/bus] defines IDs, request and response types, and errors.
//   - [unibus.internal/bus/sig] loads identities and signs requests.
//   - [unibus.internal/bus/seal] defines the cryptographic types for encrypted rooms.
//
// The rest of the module implements the services and unibusctl. Applications don't need it.
package client
