package client

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nuid"

	"unibus.internal/bus"
)

const (
	// attemptTimeout limits one publish attempt. It is longer than a recorder waits for its stream,
	// so no ack arrives after it.
	attemptTimeout = 3 * time.Second
	// maxInFlight is how many messages a Room may send after the oldest one that is still in flight. A
	// subscription can hold that many until the oldest arrives.
	maxInFlight   = 256
	minRetryDelay = 50 * time.Millisecond
	maxRetryDelay = time.Second
	// maxRoomFullRetries is how often a message may be refused because the room, or the sender's share of
	// it, is full. Each node counts the share by itself, so another one may still take it.
	maxRoomFullRetries = 20
	// receiptTimeout limits the wait for a server to confirm a plain message. It is longer than
	// nats.go needs to notice an unresponsive server.
	receiptTimeout = 20 * time.Second
	// permissionGracePeriod gives a node time to learn that the user may write.
	permissionGracePeriod = 2 * time.Second
	// replyTopicPrefix is the first token of reply topics: _re.<requester>.<id>.
	replyTopicPrefix = "_re"
	// requestHeader carries the id of a request, which becomes part of the reply topic.
	requestHeader = bus.HeaderPrefix + "Request"
)

// Room publishes and subscribes in one room of the user. Conn.Room returns it. It is
// safe for concurrent use.
type Room struct {
	conn      *Conn
	id        bus.RoomID
	durable   bool
	encrypted bool
	isState   bool
	keys      *roomKeys // nil unless the room is encrypted

	alwaysDurable bool // the room was created durable, so no client subscribes to the senders' subjects

	// durableSender sends in place of this Room once the room has become durable; nil before.
	durableSender atomic.Pointer[Room]

	session       string
	window        chan struct{} // semaphore with a slot for each message in flight; see acquireWindow
	exclusiveLock chan struct{} // held while one message acquires all slots
	leader        atomic.Value  // the name of the node that leads the room's stream; nil: unknown
	lastAckedSend latestTime    // when the newest acknowledged message was last published over NATS

	honorsConditions atomic.Bool // the cluster is known to support conditional messages: see addCondition
	topicsInFlight   sync.Map    // in a state room, the *PublishFuture of each topic: see lockTopic

	expectsFreshIDs atomic.Bool                      // the next message with a caller-supplied ID is probably not a duplicate
	requests        replyWaiters[Message]            // calls of Request that wait for a reply
	replySub        atomic.Pointer[RoomSubscription] // receives the replies; nil before the first Request

	mu           sync.Mutex
	sent         uint64              // number of messages sent in this session
	unacked      map[uint64]struct{} // sent messages that are neither stored nor given up
	base         uint64              // see lowestUnacked; never decreases
	releasedBase uint64              // the window slots of all lower message numbers are released

	unsealed []unsealedMessage // messages that wait for their encryption
	sealing  bool              // sealPending is running
}

// Room returns a room of the user. It needs DialConfig.API, to ask whether the room is
// durable or encrypted, and DialConfig.Keys if it is encrypted. The error is NotFound
// if the user is not in the room. Each call with the same id returns the same Room.
func (c *Conn) Room(ctx context.Context, id bus.RoomID) (*Room, error) {
	id, err := bus.ParseRoomID(string(id))
	if err != nil {
		return nil, err
	}
	if r, known := c.openRooms.Load(id); known {
		return r.(*Room), nil
	}
	if c.cfg.API == nil {
		return nil, bus.E(bus.Invalid, "a Room needs DialConfig.API")
	}
	info, err := c.cfg.API.Room(ctx, id)
	if err != nil {
		return nil, err
	}
	encrypted, err := c.cfg.Keys.checkEncrypted(id, info.Encrypted)
	if err != nil {
		return nil, err
	}
	r := c.newRoom(id, info.Durable, encrypted)
	r.isState = info.Retention != nil && info.Retention.State
	r.alwaysDurable = info.Durable && info.DurableSince == nil
	if encrypted {
		if c.cfg.Keys == nil {
			return nil, bus.E(bus.Invalid, "room %s is encrypted, and this client holds no keys: see DialConfig.Keys", id)
		}
		r.keys = c.cfg.Keys.keysForRoom(id)
	}
	known, _ := c.openRooms.LoadOrStore(id, r)
	return known.(*Room), nil
}

func (c *Conn) newRoom(id bus.RoomID, durable, encrypted bool) *Room {
	return &Room{
		conn: c, id: id, durable: durable, encrypted: encrypted, session: nuid.Next(), window: make(chan struct{}, maxInFlight),
		exclusiveLock: make(chan struct{}, 1),
		unacked:       map[uint64]struct{}{}, base: 1, releasedBase: 1,
		requests: replyWaiters[Message]{waiting: map[string]chan Message{}},
	}
}

// ID returns the id of the room.
func (r *Room) ID() bus.RoomID { return r.id }

// Durable reports whether the room stored its messages when Conn.Room first returned it. If it
// becomes durable later, Publish and PublishAsync wait for confirmations from then on, and
// subscriptions stay those of a plain room.
func (r *Room) Durable() bool { return r.durable }

// Encrypted reports whether only members can read the messages.
func (r *Room) Encrypted() bool { return r.encrypted }

// IsState reports whether the room keeps only the newest message of each sender's topic: see bus.Retention.
func (r *Room) IsState() bool { return r.isState }

// Members returns the members of the room.
func (r *Room) Members(ctx context.Context) ([]bus.MemberInfo, error) {
	return r.conn.cfg.API.Members(ctx, r.id, false)
}
