package client

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nuid"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

const (
	// attemptTimeout limits one publish attempt. It is longer than the storing service (the recorder) waits for
	// JetStream, so no ack arrives after the timeout.
	attemptTimeout = 3 * time.Second
	// maxInFlight is the size of a Room's send window, counted from its oldest unacknowledged message. A subscription
	// can buffer that many messages while it waits for the oldest one.
	maxInFlight   = 256
	minRetryDelay = 50 * time.Millisecond
	maxRetryDelay = time.Second
	// maxRoomFullRetries limits the attempts to send a message that is rejected because the room, or the sender's share
	// of it, is full. Each node tracks the share separately, so another node may still accept the message.
	maxRoomFullRetries = 20
	// receiptTimeout limits the wait for a server to confirm a message to a room that is not durable. It is longer than
	// nats.go needs to notice an unresponsive server.
	receiptTimeout = 20 * time.Second
	// permissionGracePeriod is how long a publish is retried after being denied. It gives the nodes time to learn that
	// the user has just been allowed to write.
	permissionGracePeriod = 2 * time.Second
	// replyTopicPrefix is the first token of reply topics: _re.<requester>.<id>.
	replyTopicPrefix = "_re"
	// requestHeader carries the id of a request, which becomes part of the reply topic.
	requestHeader = bus.HeaderPrefix + "Request"
)

// Room lets you publish and subscribe in a room that you are a member of. Get one from [Conn.Room]. It is safe for
// concurrent use.
type Room struct {
	conn      *Conn
	id        bus.RoomID
	durable   bool
	encrypted bool
	isState   bool
	isJobRoom bool
	keys      *roomKeys // nil unless the room is encrypted

	subjectPrefix string // the subject of a message without its topic

	alwaysDurable bool // the room was created durable, so no client subscribes to the senders' subjects

	// durableSender is the Room to which publishes are forwarded after this room has been made durable. It is nil until
	// then.
	durableSender atomic.Pointer[Room]

	session       string        // identifies this Room's run of message numbers: see ordering.Header
	window        chan struct{} // semaphore with a slot for each message in flight; see acquireWindow
	exclusiveLock chan struct{} // held while one message acquires all slots
	leader        atomic.Value  // the name of the node that leads the room's stream; nil: unknown
	lastAckedSend latestTime    // when the newest acknowledged message was last published over NATS

	topicsInFlight sync.Map // in a state room, the *PublishFuture of each topic: see lockTopic

	expectsFreshIDs atomic.Bool                      // the next message with a caller-supplied ID is probably not a duplicate
	requests        replyWaiters[Message]            // calls of Request that wait for a reply
	replySub        atomic.Pointer[RoomSubscription] // receives the replies; nil before the first Request

	mu            sync.Mutex
	lastNumber    uint64              // the number of the last message sent in this session
	unacked       map[uint64]struct{} // the numbers of the sent messages that are neither stored nor abandoned
	oldestUnacked uint64              // see lowestUnacked; never decreases
	releasedBelow uint64              // the window slots of all lower message numbers are released

	sentOnStream     []firstAttempt // messages on a publish stream, which wait for collectAcks
	isCollectingAcks bool           // collectAcks is running

	receipts *receiptBatch // the batch that the next message may join; can be nil

	toEncrypt    []unencryptedMessage // messages that wait for their encryption
	isEncrypting bool                 // encryptQueued is running
}

// Room returns the Room with the given id. Calls with the same id return the same Room. It requires DialConfig.API, to
// look up whether the room is durable or encrypted. An encrypted room also requires DialConfig.Keys. Room returns a
// bus.NotFound error if the user is not a member.
func (c *Conn) Room(ctx context.Context, id bus.RoomID) (*Room, error) {
	// If the room is being prefetched, wait for that instead of sending a second request.
	if done := c.prefetches[id]; done != nil {
		select {
		case <-done:
		case <-ctx.Done():
		}
	}
	return c.openRoom(ctx, id)
}

// prefetchRooms opens the rooms of DialConfig.Prefetch in the background. That needs no connection to a server.
func (c *Conn) prefetchRooms(ctx context.Context) {
	c.prefetches = map[bus.RoomID]chan struct{}{}
	for _, id := range c.cfg.Prefetch {
		done := make(chan struct{})
		c.prefetches[id] = done
		c.workers.Go(func() {
			defer close(done)
			_, _ = c.openRoom(ctx, id) // on failure, Conn.Room tries again and reports the error
		})
	}
}

// openRoom returns the cached Room for id, or looks the room up in the API and caches a new Room for it.
func (c *Conn) openRoom(ctx context.Context, id bus.RoomID) (*Room, error) {
	id, err := bus.ParseRoomID(string(id))
	if err != nil {
		return nil, err
	}

	if r, isOpen := c.openRooms.Load(id); isOpen {
		return r.(*Room), nil
	}

	if c.cfg.API == nil {
		return nil, bus.E(bus.Invalid, "can't open a room without an API client: set DialConfig.API")
	}
	requestedAt := time.Now()
	info, topics, err := c.cfg.API.roomInfoAndTopics(ctx, id)
	if err != nil {
		return nil, err
	}

	// Record the topics that the user is limited to in this room, if any.
	c.mu.Lock()
	c.updateTopicPermissions(requestedAt, bus.RoomGrant{Room: id, Topics: topics})
	c.mu.Unlock()

	// Don't rely on the servers alone: this fails if they call a room unencrypted that the client knows as encrypted.
	encrypted, err := c.cfg.Keys.checkEncrypted(id, info.Encrypted)
	if err != nil {
		return nil, err
	}

	r := c.newRoom(id, info.Durable, encrypted)
	r.isState = info.Retention != nil && info.Retention.State
	r.isJobRoom = info.Retention != nil && info.Retention.Jobs
	r.alwaysDurable = info.Durable && info.DurableSince == nil // the room was created durable, rather than converted later
	if encrypted {
		if c.cfg.Keys == nil {
			return nil, bus.E(bus.Invalid, "room %s is encrypted, but this client holds no keys: set DialConfig.Keys", id)
		}
		r.keys = c.cfg.Keys.keysForRoom(id)
	}

	// If another goroutine has opened the room meanwhile, use its Room.
	cached, _ := c.openRooms.LoadOrStore(id, r)
	return cached.(*Room), nil
}

func (c *Conn) newRoom(id bus.RoomID, durable, encrypted bool) *Room {
	return &Room{
		conn: c, id: id, durable: durable, encrypted: encrypted, session: nuid.Next(), window: make(chan struct{}, maxInFlight),
		exclusiveLock: make(chan struct{}, 1), subjectPrefix: protocol.RoomSubject(id, c.key, ""),
		unacked: map[uint64]struct{}{}, oldestUnacked: 1, releasedBelow: 1,
		requests: replyWaiters[Message]{waiting: map[string]chan Message{}},
	}
}

// ID returns the id of the room.
func (r *Room) ID() bus.RoomID { return r.id }

// Durable reports whether the room was durable (stored its messages) when Conn.Room first returned it. If the room is
// made durable later, Publish and PublishAsync start to wait until messages are stored, but subscriptions still behave
// as in a room that is not durable.
func (r *Room) Durable() bool { return r.durable }

// Encrypted reports whether the room is end-to-end encrypted, so that only its members can read the messages.
func (r *Room) Encrypted() bool { return r.encrypted }

// IsState reports whether the room is a state room, which keeps only the newest message per sender and topic. See
// bus.Retention.
func (r *Room) IsState() bool { return r.isState }

// IsJobRoom reports whether the room was a job room when it was opened. A job room keeps every unfinished job,
// regardless of age. See bus.Retention.Jobs.
func (r *Room) IsJobRoom() bool { return r.isJobRoom }

// Members returns the members of the room.
func (r *Room) Members(ctx context.Context) ([]bus.MemberInfo, error) {
	return r.conn.cfg.API.Members(ctx, r.id, false /* former members */)
}
