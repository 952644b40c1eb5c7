// Package client is the unibus SDK for Go programs. A Conn sends and receives messages
// in rooms. A Client manages users, rooms and files over HTTPS.
//
// # Packages
//
// The SDK is this package and three that its signatures use:
//
//   - [unibus.internal/bus] has the ids, the request and response types, and the errors.
//   - [unibus.internal/bus/sig] loads an identity and signs requests with it.
//   - [unibus.internal/bus/seal] has the cryptographic types of encrypted rooms.
//
// The module's other packages implement the services and unibusctl. A program does not need them.
//
// # Messages
//
// Dial connects a user to the bus and keeps the connection open until Close. A Room
// publishes and subscribes for one of its members:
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
// The guide docs/rooms/go-sdk.md has a complete program. Environment uses the profile
// that unibusctl join has created. A program can also fill in a DialConfig:
//
//	id, err := sig.ParseIdentity(seed) // one line SU..., from unibusctl identity new
//	cfg := client.DialConfig{
//		URLs:     []string{"tls://n1.example.org:4250", "tls://n2.example.org:4250"},
//		CAFile:   "client-ca.crt", // read again at each connect
//		Identity: id,
//		API:      api, // a Client, see below; Conn.Room needs it
//	}
//
// Without an API, Conn.Publish and Conn.Subscribe still work in rooms that are neither
// durable nor encrypted.
//
// A room that is not durable delivers each message at most once, and only to members
// who are connected at that moment. Dial describes what this means when a server
// fails.
//
// # Durable rooms
//
// A durable room stores its messages. Room.Publish returns when a majority of the
// nodes has stored the message. Room.Subscribe starts now, at a sequence number, at a
// time or at the oldest message. It delivers every message once, and the messages of
// each sender in the order in which they were sent, even if nodes fail meanwhile:
//
//	room, err := conn.Room(ctx, "ops") // from: unibusctl room create ops --durable
//	seq, err := room.Publish(ctx, "deploy", []byte("begins"))
//	opts := client.SubscribeOptions{From: client.FromTime(yesterday), Topic: "log.>"}
//	sub, err := room.Subscribe(ctx, opts, func(m client.Message) {
//		fmt.Println(m.Seq, m.Time, m.Sender, m.Topic, string(m.Data))
//	})
//	defer sub.Unsubscribe()
//
// Room.History reads one page of stored messages. The following methods work in all
// rooms: Room.PublishAsync publishes without waiting for the result, so that a program can
// have many messages in flight.
//
// # Work queues
//
// A Queue shares the messages of a durable room among its writers, as jobs. Each is retried until a worker acknowledges it,
// or it becomes a dead letter:
//
//	queue, err := room.CreateQueue(ctx, client.QueueConfig{Name: "resize"}) // an owner; workers call room.Queue
//	err = queue.Consume(ctx, client.ConsumeOptions{}, func(job *client.Job) {
//		err := job.Ack(job.Context()) // or Nak, NakWithDelay, Term
//	})
//
// # Requests
//
// A live request goes to the writers who subscribe to its topic, with this package or any NATS client. It is never
// stored, and only the requester receives the responses:
//
//	sub, err := room.SubscribeRequests(ctx, client.ResponderOptions{Topic: "upper"}, func(m client.Message) {
//		err := room.Reply(ctx, m, bytes.ToUpper(m.Data))
//	})
//	response, err := room.RequestOne(ctx, "upper", []byte("ping")) // RequestMany collects many
//
// Encrypted rooms and clusters below level 8 have no live requests. Room.Request works everywhere: it publishes the
// request as a message that all members receive. Room.Reply responds to both kinds, and always in the same room.
//
// # Encrypted rooms
//
// Only the members of an encrypted room can read its messages and files. A program
// that sets DialConfig.Keys uses such a room like any other; the Room encrypts and
// decrypts:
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
// The client does not trust the servers with encrypted rooms. It checks the signatures of their
// responses, and compares them with what it has seen before. If a response does not match, the call
// returns Forbidden, and the client calls KeysConfig.OnAlert.
//
// The servers cannot give anybody the key of a room. Only an owner can, with
// Keys.AddMember or RekeyOptions.Admit. A user who has to accept an invitation first
// does so with Keys.Accept, and then gets the key from the next owner who is
// connected.
//
// After a member has left, the Conn of any owner makes a new key. Keys.Rekey makes one
// at once. A client that does not have the newest key of a room sends nothing there.
//
// If an admin appoints an owner, who can read all messages from then on, OnAlert is called in each
// program until the user has compared the room's fingerprint: see Appointed.
//
// Before users replace their identity, the old one signs Keys.Successor for
// Client.ReplaceKey. Afterwards, Keys.Inherit takes over their rooms with the old one.
//
// # Management over HTTPS
//
// A Client sends signed requests about users, invites, rooms, members and the audit
// log. It works from every machine that can reach a node:
//
//	c, err := client.New(client.Config{
//		URLs:     []string{"https://n1.example.org:8470", "https://n2.example.org:8470"},
//		CAFile:   "client-ca.crt", // read again at each connect
//		Identity: id,
//	})
//	defer c.Close()
//	change, err := c.SetMember(ctx, "ops", "alice", bus.Writer)
//
// If the caller is not an admin, SetMember invites a user who is not in the room yet,
// and Change.Invited is true. The user's Conn then calls DialConfig.OnInvited, and the
// user joins the room with Client.AcceptRoom.
//
// Requests and responses are types of package bus. Methods accept a user's handle, key in 64 hex
// digits, or nkey. docs/reference/openapi.json says who may call each route.
//
// # Errors
//
// Errors are of type *bus.Error, with the code, message and hint of the service.
// bus.CodeOf returns the code. Unavailable means that the result is unknown, or that
// no node can answer now. NotFound means that the object does not exist, or that the
// caller may not see it. A timeout is never NotFound.
//
// # Changes
//
// A change returns when no service uses the previous state any more. If the services
// cannot prove this in time, the change has been made nevertheless, and
// Change.Verified is false. The same call proves it later, except AddUser and
// CreateRoom, which then return Conflict.
//
// # Retries
//
// All nodes are equal. A Client asks the node first that answered last, unless it has failed since. It
// tries the next node if one cannot be reached, is overloaded (status 429), cannot serve now (502, 503
// or 504), or if its response is lost. The client signs each attempt anew.
//
// If the response to a change is lost, the change may have been made. The client then retries only
// those changes that have the same effect when made twice. The comment of each method says whether it
// is retried. The other methods return Unavailable, with a message that the change may have been made.
// Reads are always retried.
//
// If the clock of this machine is wrong, a node refuses the request. The client then
// signs it again with the time of that node.
//
// # Limits
//
// Every call ends with its context. One attempt takes at most 5 s for a read and 18 s
// for a change. There are at most three attempts, or one per node if there are more
// nodes. The client ignores redirects. It uses a proxy only as a fallback; see
// Config.Proxy. A Client is safe for concurrent use.
package client
