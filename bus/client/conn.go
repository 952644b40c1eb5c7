package client

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"unibus.internal/bus"
	"unibus.internal/bus/sig"
	"unibus.internal/bus/sys"
)

const (
	connectTimeout = 2 * time.Second
	// writeTimeout is how long a server may take nothing of what the client sends.
	writeTimeout = 10 * time.Second
	// whyAfter is how long Dial tries to connect before it looks for the cause of the
	// delay.
	whyAfter = 500 * time.Millisecond
	// firstDelay and lastDelay bound the pause between two rounds through all servers.
	// The pause is the same after an outage and after a refusal.
	firstDelay = 100 * time.Millisecond
	lastDelay  = 10 * time.Second
	// handoverTimeout bounds each step of a handover. Only the last step, in which the
	// old server sends its remaining messages, has drainTimeout.
	handoverTimeout = 2 * time.Second
	drainTimeout    = 30 * time.Second
	// hintPause gives several hints of one change time to arrive. hintJitter spreads
	// the clients of a room, which may all get the hint at the same time.
	hintPause  = 20 * time.Millisecond
	hintJitter = 80 * time.Millisecond
	// crowdedPause is the shortest time between two calls of DialConfig.OnCrowded.
	crowdedPause = time.Minute
)

// DialConfig configures a Conn.
type DialConfig struct {
	URLs     []string    // tls://host:port of each server
	TLS      *tls.Config // TLS settings with the trusted CAs; nil: those of the system
	CAFile   string      // CA file to use instead, read at each connect; may be empty
	Identity sig.Signer  // the user who connects
	Name     string      // admins see it in unibusctl conn list; may be empty
	// Once makes Dial return as soon as it knows that no server can be reached, or
	// that the API refuses the identity too. It is for commands that a person waits
	// for. Without Once, Dial tries until its context ends.
	Once bool

	// API is needed for Conn.Room and Conn.Rooms. Without it, a program learns that it
	// may not use a room only when it publishes there.
	API *Client

	// Keys are needed in encrypted rooms. If the user owns such a room, the Conn also
	// makes its new keys, for example after a member has left.
	Keys *Keys

	// The Conn calls the following functions one at a time, in order. Each may be nil.
	// They must not call Close, which waits for them. If they are slow, the oldest of
	// more than 64 waiting calls are dropped.
	OnStatus func(Status)          // called with each new Status
	OnRooms  func([]bus.RoomGrant) // called when Rooms has changed, once the connection can use the new rooms
	// OnInvited is called for each room to which the user is invited, also for
	// invitations from before Dial. Client.AcceptRoom accepts one, or Keys.Accept in
	// an encrypted room. May be nil.
	OnInvited func(bus.RoomInvitation)
	// OnRotated is called when the user's access has moved to another key. This key is
	// then revoked. If the user does not know the other key, a thief has made it, and
	// an admin must revoke the user by handle. May be nil.
	OnRotated func(to bus.UserKey)
	// OnCrowded is called when the user has more connections than the servers allow.
	// The servers then close the user's oldest connections, possibly this one. most is
	// the allowed number. While this lasts, OnCrowded is called at most once a minute.
	// May be nil.
	OnCrowded func(most int)
	// OnMissed is called when a subscription misses messages of a room. why is a
	// *bus.Error with one of these codes:
	//
	//   - Forbidden: the user is no longer a member. Messages arrive again after the user
	//     has been let in again.
	//   - Unavailable: messages were dropped, because they arrived faster than the
	//     handler took them, or they wait for a key that no node has returned yet.
	//   - Conflict: an older state of the room was restored.
	//   - NotFound: a durable room no longer stores messages: see Hear.OnGap.
	//   - Invalid: messages of an encrypted room cannot be decrypted.
	//
	// A room that is not durable also loses the messages that are sent between
	// Disconnected and Connected. OnStatus reports these times. May be nil.
	OnMissed func(room bus.RoomID, why error)
	Log      *slog.Logger // nil: silent
}

// Status is the state of a Conn.
type Status string

// The states of a Conn.
const (
	Connected    Status = "connected"
	Disconnected Status = "disconnected" // no server can be reached; the Conn keeps trying
	Refused      Status = "refused"      // the servers refuse this identity; the Conn keeps trying
	Suspended    Status = "suspended"    // an admin has suspended the user; until resumed, the Conn neither sends nor receives
	Revoked      Status = "revoked"      // the user is revoked for good; the Conn has stopped trying, and only Closed follows
	Closed       Status = "closed"       // Close was called
)

// Message is one message of a room. The servers let users publish only under their own
// key, so Sender is proven.
type Message struct {
	Room   bus.RoomID
	Sender bus.UserKey
	Topic  string
	Data   []byte
	Header nats.Header // headers that the sender has set; may be nil

	// Seq is the sequence number in a durable room, and Time is when the room stored
	// the message. Both are zero in other rooms.
	Seq  uint64
	Time time.Time

	// Next is for programs that continue after a restart. Store Next and Time once the
	// message has been processed, and pass them to FromPlace. Then no message is
	// missed, and a few may be delivered twice.
	Next uint64
}

// messageID is the header with the id of a message. During a handover a message can
// arrive over both connections; the id shows the second copy.
const messageID = bus.MessageIDHeader

// Conn is a user's connection to the bus, made by Dial. It is safe for concurrent use.
// Each subscription calls its handler with one message at a time.
type Conn struct {
	cfg  DialConfig
	key  bus.UserKey
	log  *slog.Logger
	life context.Context // ends with Close
	stop context.CancelFunc
	done sync.WaitGroup

	refresh chan struct{} // asks the API for the user's rooms
	rekey   chan struct{} // checks whether a room needs a new key
	again   chan struct{} // makes a new connection with the current rights

	valid  context.Context // ends when Status is Revoked, and with life
	revoke context.CancelFunc

	mu      sync.Mutex
	live    *line
	subs    map[*Subscription]struct{}
	is      state
	rooms   []bus.RoomGrant
	invited map[bus.RoomID]time.Time // invitations that OnInvited was called with, and when they were made
	roomsAt time.Time                // when the API was asked for rooms
	crowded time.Time                // when OnCrowded was last called
	tell    chan func()              // calls of the functions in DialConfig, in order

	joined sync.Map    // *Room by its id
	clear  sync.Map    // ids of rooms that are not remembered as encrypted
	doomed atomic.Bool // a notice says that the user is revoked

	publishing sync.RWMutex // read-locked to publish; locked while a handover flushes
	wires      *wires

	began      time.Time // see elapsed
	failedOver latest    // when the Conn last left a silent server
}

type state struct {
	status Status
	times  int           // how often the status has become Connected
	moved  chan struct{} // closed when status changes
}

// Dial connects to the bus. It returns when the connection is open, or with an error
// when ctx ends: Unavailable if no server could be reached, Unauthenticated if the
// servers refuse the identity. The connection then lives until Close, independent of
// ctx.
//
// The Conn reconnects after every failure, also after a refusal. Servers refuse
// revoked, expired and unknown users with the same message, and a user may be let in
// again later. Conn.Status returns the state. The Conn of a suspended user connects
// again when the user is resumed. A Conn gives up only if it gets a notice that the
// user is revoked, and a server then refuses it. A client that is not connected at
// that moment misses the notice.
//
// The servers set the rights of a connection when it is made. If the user gets more
// rights, the Conn opens a second connection, moves its subscriptions there and closes
// the first. No message is lost. A message that was not published by a Conn may be
// delivered twice if it is sent in these milliseconds.
//
// If the user loses rights, the servers close the connection, and the Conn connects
// again. In rooms that are not durable, it misses the messages of that time.
func Dial(ctx context.Context, cfg DialConfig) (*Conn, error) {
	if cfg.Identity == nil {
		return nil, bus.E(bus.Invalid, "a connection needs an identity")
	}
	if len(cfg.URLs) == 0 {
		return nil, bus.E(bus.Invalid, "a connection needs the address of at least one server")
	}
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	run, stop := context.WithCancel(context.WithoutCancel(ctx)) // it ends with Close, not with the context of Dial
	c := &Conn{
		cfg: cfg, key: cfg.Identity.Key(), log: cfg.Log, life: run, stop: stop,
		refresh: make(chan struct{}, 1), rekey: make(chan struct{}, 1), again: make(chan struct{}, 1),
		subs: map[*Subscription]struct{}{}, is: state{status: Disconnected, moved: make(chan struct{})}, tell: make(chan func(), 64),
	}
	c.valid, c.revoke = context.WithCancel(run)
	c.wires, c.began = newWires(c), time.Now()
	if cfg.API != nil {
		cfg.API.renewal.ifDue(ctx) // a refusal by a server takes longer
	}
	first, err := c.first(ctx)
	if err != nil {
		stop()
		return nil, err
	}
	c.done.Go(func() { c.telling(run) })
	c.mu.Lock()
	c.enter(first)
	c.mu.Unlock()
	c.settled(first)
	c.done.Go(func() { c.renewing(c.valid) })
	c.done.Go(func() { c.asking(c.valid) })
	if cfg.API != nil && cfg.API.renewal != nil {
		c.done.Go(func() { cfg.API.renewal.keep(c.valid) })
	}
	if cfg.Keys != nil {
		c.done.Go(func() { c.keeping(run) })
	}
	poke(c.refresh)
	return c, nil
}

// first opens the first connection. If that takes longer than whyAfter, it looks for
// the cause.
func (c *Conn) first(ctx context.Context) (*line, error) {
	trying, giveUp := context.WithCancel(ctx)
	defer giveUp()
	var l *line
	var err error
	done := make(chan struct{})
	asking, connected := context.WithCancel(ctx) // the search for a cause can wait for a frozen node
	defer connected()
	var succeeded atomic.Bool
	go func() {
		defer close(done)
		if l, err = c.open(trying, "", false); err == nil {
			succeeded.Store(true)
			connected()
		}
	}()
	select {
	case <-done:
		return l, err
	case <-time.After(whyAfter):
	}
	why := c.unreached(asking)
	if why == nil && c.cfg.Once && c.cfg.API != nil {
		if _, err := c.cfg.API.Me(asking); bus.CodeOf(err) == bus.Unauthenticated {
			why = err
		}
	}
	if why != nil && c.cfg.Once && !succeeded.Load() {
		go func() { // nats.go may still connect
			if <-done; l != nil {
				l.nc.Close()
			}
		}()
		return nil, why
	}
	<-done
	if err != nil && why != nil {
		err = why
	}
	return l, err
}

// unreached returns the reason why no server can be reached, or nil if one can be
// reached, even if that server refuses the user.
func (c *Conn) unreached(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	trust, err := trusting(c.cfg.TLS, c.cfg.CAFile)
	if err != nil {
		return err
	}
	return sys.CheckServers(ctx, c.cfg.URLs, trust)
}

// line is one connection to a server.
type line struct {
	nc      *nats.Conn
	answers *answers // from recorders
	hinted  bool     // a new connection would be better; guarded by Conn.mu

	refusals refusals
	receipts receipts

	pinging atomic.Bool // see Conn.ping
	silent  atomic.Bool // such a ping has timed out, and the Conn leaves the server
	ponged  latest      // when the newest one that was answered was sent
}

// enter makes l the live connection. Nobody repeats a hint that came before, so enter
// acts on it. The caller holds mu.
func (c *Conn) enter(l *line) {
	c.live = l
	if l.hinted {
		poke(c.again)
	}
}

// settled sets the status of the new live connection. Until then its events have not
// changed the status.
func (c *Conn) settled(l *line) {
	if l.nc.IsConnected() {
		c.now(Connected)
	} else {
		c.now(Disconnected)
	}
}

// open opens a connection. It tries all servers until one accepts the user or ctx
// ends. It tries the server named before first, if there is one: messages that are
// published through two servers may arrive in another order. With avoid, it tries that one last.
func (c *Conn) open(ctx context.Context, before string, avoid bool) (_ *line, err error) {
	l := &line{refusals: refusals{rooms: map[bus.RoomID]chan struct{}{}, moved: make(chan struct{})}}
	for n := 0; ctx.Err() == nil; n++ {
		urls, opts := slices.Clone(c.cfg.URLs), c.options(l)
		// The order is random, so that the users of a failed server spread over the
		// others.
		rand.Shuffle(len(urls), func(i, j int) { urls[i], urls[j] = urls[j], urls[i] })
		if i := slices.Index(urls, before); n == 0 && i >= 0 {
			place := 0
			if avoid {
				place = len(urls) - 1
			}
			urls[place], urls[i] = urls[i], urls[place]
			opts = append(opts, nats.DontRandomize())
		}
		if n == 0 && before == "" && len(urls) > 1 { // the others get the usual time, and so does this one in the next round
			hurry := new(atomic.Bool)
			hurry.Store(true)
			opts = append(opts, nats.SetCustomDialer(dialer{hurry}))
		}
		if l.nc, err = nats.Connect(strings.Join(urls, ","), opts...); err == nil {
			if l.answers, err = hearAnswers(l.nc); err == nil {
				_, err = l.nc.Subscribe(bus.NoticeSubscribe(c.key), c.noticed)
			}
			if err == nil && !c.waits(l.nc) {
				return l, nil
			}
			if err == nil {
				err = errSuspended(c.key)
				c.untilLost(ctx, l.nc)
			}
			l.nc.Close()
			if c.cfg.Once && bus.CodeOf(err) == bus.Unauthenticated {
				return nil, err
			}
		}
		rest(ctx, delay(n))
	}
	if bus.CodeOf(err) == bus.Unauthenticated {
		return nil, err
	}
	if errors.Is(err, nats.ErrAuthorization) {
		return nil, bus.E(bus.Unauthenticated, "the servers do not let %s in: %w", c.key, err).WithHint("unibusctl user show %s", c.key)
	}
	return nil, bus.E(bus.Unavailable, "no server can be reached: %w", errors.Join(ctx.Err(), err)).WithHint("unibusctl cluster status")
}

// waits reports whether the user is suspended. A suspended user may connect, and may
// subscribe to every notice except the one that this function tries.
func (c *Conn) waits(nc *nats.Conn) bool {
	probe, err := nc.SubscribeSync(bus.NoticeSubject(c.key, bus.NoticeAdmitted))
	if err != nil {
		return false
	}
	defer func() { _ = probe.Unsubscribe() }()
	if nc.FlushTimeout(connectTimeout) != nil {
		return false
	}
	_, err = probe.NextMsg(time.Nanosecond)
	return errors.Is(err, nats.ErrPermissionViolation)
}

// untilLost waits until the server closes the connection, as it does when the user is
// resumed. With Once it returns immediately.
func (c *Conn) untilLost(ctx context.Context, nc *nats.Conn) {
	lost := nc.StatusChanged(nats.RECONNECTING, nats.CLOSED)
	if c.cfg.Once || !nc.IsConnected() {
		return
	}
	select {
	case <-ctx.Done():
	case <-lost:
	case <-time.After(lastDelay):
	}
}

// dialer opens the TCP connections to the servers.
type dialer struct {
	hurry *atomic.Bool // the next server has only greetingTimeout; may be nil
}

// Dial tries the addresses of a host in any order. They share connectTimeout, because
// one of them may drop all packets.
func (d dialer) Dial(network, address string) (net.Conn, error) {
	timeout, hurry := connectTimeout, d.hurry != nil && d.hurry.Swap(false)
	if hurry {
		timeout = greetingTimeout
	}
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	ips, err := net.LookupHost(host)
	rand.Shuffle(len(ips), func(i, j int) { ips[i], ips[j] = ips[j], ips[i] })
	for _, ip := range ips {
		var c net.Conn
		if c, err = net.DialTimeout(network, net.JoinHostPort(ip, port), timeout/time.Duration(len(ips))); err == nil {
			if hurry {
				c = expectGreeting(c, greetingTimeout)
			}
			return socket{c}, nil
		}
	}
	return nil, err
}

// socket is a TCP connection that closes itself if the server takes nothing for
// writeTimeout. nats.go holds its lock while it writes, so neither its pings nor Close
// could end the connection to a server that has vanished. nats.FlusherTimeout does not
// help: it limits the time for a whole message, and a slow link may need longer.
type socket struct{ net.Conn }

// Write gets at most one TLS record, of up to 16 KiB.
func (s socket) Write(b []byte) (int, error) {
	_ = s.SetWriteDeadline(time.Now().Add(writeTimeout)) // fails only if the connection is closed
	n, err := s.Conn.Write(b)
	if err != nil {
		_ = s.Close() // nats.go notices this at once, and connects again
	}
	return n, err
}

func (c *Conn) options(l *line) []nats.Option {
	opts := []nats.Option{
		nats.Nkey(c.key.NKey(), func(nonce []byte) ([]byte, error) {
			if !bus.ServerNonce(nonce) {
				return nil, bus.E(bus.Forbidden, "what the server wants signed is no nonce: it is not a server to trust")
			}
			return c.cfg.Identity.Sign(nonce)
		}),
		nats.Secure(c.cfg.TLS),
		nats.Name(c.cfg.Name),
		nats.CustomInboxPrefix(bus.InboxPrefix(c.key)),
		nats.Timeout(connectTimeout),
		nats.SetCustomDialer(dialer{}),
		nats.SkipHostLookup(), // dialer does that
		nats.MaxReconnects(-1),
		nats.IgnoreAuthErrorAbort(), // nats.go would otherwise give up after two refusals
		nats.IgnoreDiscoveredServers(),
		nats.ReconnectBufSize(-1), // no message may be sent after Publish has returned an error
		nats.CustomReconnectDelay(delay),
		nats.PingInterval(5 * time.Second),
		nats.MaxPingsOutstanding(2),
		nats.DrainTimeout(drainTimeout),
		nats.NoCallbacksAfterClientClose(),
		nats.PermissionErrOnSubscribe(true),
		nats.LameDuckModeHandler(func(*nats.Conn) { c.hinted(l) }),
		nats.DisconnectErrHandler(func(*nats.Conn, error) { c.lost(l) }),
		nats.ReconnectHandler(func(*nats.Conn) { c.back(l) }),
		// After some errors of a server, nats.go does not reconnect.
		nats.ClosedHandler(func(*nats.Conn) { c.hinted(l) }),
		nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) {
			if errors.Is(err, nats.ErrSlowConsumer) { // in a durable room, whose messages are read from the API
				return
			}
			l.refusals.heard(err)
			c.failed(l, err)
		}),
	}
	if c.cfg.CAFile != "" {
		opts = append(opts, nats.ClientTLSConfig(nil, func() (*x509.CertPool, error) { return bus.Roots(c.cfg.CAFile) }))
	}
	return opts
}

// delay returns the pause after that many rounds through the servers. It grows with
// the rounds, and is random, so that clients do not return all at once.
func delay(rounds int) time.Duration {
	d := min(firstDelay<<min(rounds, 10), lastDelay)
	return d/2 + rand.N(d/2+1)
}

// rest waits for d. It returns false if ctx ends before.
func rest(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// wake waits for poke. It returns false if ctx ends before.
func wake(ctx context.Context, poked <-chan struct{}) bool {
	select {
	case <-ctx.Done():
		return false
	case <-poked:
		return true
	}
}

func poke(ch chan struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// current returns the live connection.
func (c *Conn) current() *line {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.live
}

// hinted is called when a new connection would be better than l: the user has more
// rights now, the server is about to stop, or nats.go has closed l for good.
func (c *Conn) hinted(l *line) {
	c.mu.Lock()
	defer c.mu.Unlock()
	l.hinted = true
	if c.live == l {
		poke(c.again)
	}
}

// noticed handles the notices on notice.<U>.>, on every connection. They are only
// hints: a forged notice makes the client connect or ask the API once more. If the
// user may have got a room, the Conn first connects again and then asks for the rooms,
// so that OnRooms is called when the room can be used.
func (c *Conn) noticed(m *nats.Msg) {
	var n bus.Notice
	readable := json.Unmarshal(m.Data, &n) == nil
	c.mu.Lock()
	defer c.mu.Unlock()
	switch bus.NoticeKind(strings.TrimPrefix(m.Subject, bus.NoticeSubject(c.key, ""))) {
	case bus.NoticeRevoked:
		c.doomed.Store(true)
	case bus.NoticeRotated:
		if !readable || n.Key == nil {
			return
		}
		c.log.Warn("another key has taken over from this one", "to", *n.Key)
		tell(c, c.cfg.OnRotated, *n.Key)
	case bus.NoticeCrowded:
		now := time.Now()
		if !readable || now.Sub(c.crowded) < crowdedPause {
			return
		}
		c.crowded = now
		c.log.Warn("this user has too many connections: the oldest are closed", "most", n.Most)
		tell(c, c.cfg.OnCrowded, n.Most)
	case bus.NoticeAdded, bus.NoticeRole, bus.NoticeReauthenticate:
		poke(c.again)
	case bus.NoticeRekey:
		poke(c.rekey)
	default:
		poke(c.refresh)
	}
}

func (c *Conn) lost(l *line) {
	l.refusals.forget()
	if c.current() == l {
		c.now(Disconnected)
	}
}

func (c *Conn) back(l *line) {
	switch {
	case c.current() != l:
	case c.waits(l.nc):
		c.now(Suspended)
	default:
		c.doomed.Store(false) // a revoked user would not have been let in
		c.now(Connected)
		poke(c.refresh)
	}
}

// failed handles the errors of a server: it refuses the user, or a subscription to a
// room of which the user is no longer a member.
func (c *Conn) failed(l *line, err error) {
	c.log.Warn("the server refuses", "err", err)
	switch {
	case c.current() != l:
	case errors.Is(err, nats.ErrAuthorization), errors.Is(err, nats.ErrAuthExpired), errors.Is(err, nats.ErrAuthRevoked):
		c.refused(l)
	case errors.Is(err, nats.ErrPermissionViolation):
		poke(c.refresh)
	}
}

// refused handles a refusal of the user. A refusal alone may be temporary, and a
// notice alone may be forged with a stolen key of the services. Only both together
// mean that the user is revoked for good.
func (c *Conn) refused(l *line) {
	if !c.doomed.Load() {
		c.now(Refused)
		return
	}
	if c.now(Revoked) {
		c.revoke()
		l.nc.Close()
	}
}

// now sets the status and calls OnStatus. It reports whether the status has changed.
func (c *Conn) now(s Status) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.is.status == s || c.is.status == Closed || c.is.status == Revoked && s != Closed {
		return false
	}
	close(c.is.moved)
	c.is.status, c.is.moved = s, make(chan struct{})
	if s == Connected {
		c.is.times++
	}
	tell(c, c.cfg.OnStatus, s)
	return true
}

// tell queues a call of f, a function in DialConfig that may be nil. The caller holds mu.
func tell[T any](c *Conn, f func(T), of T) {
	if f != nil {
		c.say(func() { f(of) })
	}
}

// say queues a call of a function in DialConfig. If the queue is full, it drops the
// oldest call.
func (c *Conn) say(f func()) {
	for {
		select {
		case c.tell <- f:
			return
		default:
		}
		select {
		case <-c.tell:
		default:
		}
	}
}

// telling calls what say has queued. After Close it still calls what was queued before.
func (c *Conn) telling(ctx context.Context) {
	for ctx.Err() == nil || len(c.tell) > 0 {
		select {
		case f := <-c.tell:
			f()
		case <-ctx.Done():
		}
	}
}

// Status returns the current state of the connection.
func (c *Conn) Status() Status { return c.state().status }

func (c *Conn) state() state {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.is
}

// Key returns the public key of the user.
func (c *Conn) Key() bus.UserKey { return c.key }

// renewing makes a new connection after each hint of the servers.
func (c *Conn) renewing(ctx context.Context) {
	for wake(ctx, c.again) {
		if !rest(ctx, hintPause+rand.N(hintJitter)) {
			return
		}
		select { // the new connection includes what was hinted until now
		case <-c.again:
		default:
		}
		if err := c.handOver(ctx); err != nil && ctx.Err() == nil {
			c.log.Warn("not authenticated anew; the old connection stays", "err", err)
			rest(ctx, firstDelay)
			poke(c.again)
		}
	}
}

// handOver moves all subscriptions to a new connection. Messages of the new connection
// wait until the old one is empty, so that the order is kept. Those that the old one
// has delivered too are dropped.
func (c *Conn) handOver(ctx context.Context) error {
	opening, cancel := context.WithTimeout(ctx, handoverTimeout)
	defer cancel()
	old := c.current()
	next, err := c.open(opening, old.nc.ConnectedUrl(), old.silent.Load())
	if err != nil {
		return err
	}
	c.mu.Lock()
	err = c.prepare(next)
	c.mu.Unlock()
	if err == nil {
		err = next.nc.FlushWithContext(opening) // now the servers have all subscriptions
	}
	if err != nil {
		next.nc.Close() // first, so that its messages are not delivered beside those of the old one
		c.mu.Lock()
		for s := range c.subs {
			s.abandon()
		}
		c.mu.Unlock()
		return err
	}
	// The old connection sends all published messages before the new one sends the
	// first.
	flushTimeout := handoverTimeout
	if old.silent.Load() {
		flushTimeout = silentFlushTimeout
	}
	c.publishing.Lock()
	_ = old.nc.FlushTimeout(flushTimeout) // if the connection is lost, there is nothing left to keep in order
	c.mu.Lock()
	c.enter(next)
	if err := c.prepare(next); err != nil { // of those made meanwhile
		c.log.Warn("a subscription is not moved", "err", err)
	}
	c.mu.Unlock()
	c.publishing.Unlock()
	c.settled(next)
	_ = next.nc.FlushTimeout(handoverTimeout)
	c.mu.Lock()
	var moved []*Subscription
	var emptied []<-chan struct{}
	for s := range c.subs {
		if s.next == nil { // it was made on the new connection
			continue
		}
		moved, emptied = append(moved, s), append(emptied, s.emptied())
		_ = s.sub.Drain() // fails only if the connection is closed
		s.sub, s.next = s.next, nil
	}
	c.mu.Unlock()
	var settling sync.WaitGroup
	gone := make(chan struct{})
	for i, s := range moved {
		settling.Go(func() { // at once, while the old connection still waits for answers
			select {
			case <-emptied[i]:
			case <-gone: // the subscription had ended before emptied was called
			}
			s.settle()
		})
	}
	if old.nc.IsConnected() {
		old.answers.idle(ctx) // for up to attemptTimeout, because drain would lose them
	}
	c.drain(ctx.Done(), old)
	late := time.AfterFunc(handoverTimeout, func() { close(gone) }) // a drained connection may still pass on its last message
	defer late.Stop()
	settling.Wait()
	poke(c.refresh)
	return nil
}

// prepare makes the subscriptions on a new connection that it does not have yet. The caller
// holds mu.
func (c *Conn) prepare(l *line) (err error) {
	for s := range c.subs {
		if s.next == nil {
			err = errors.Join(err, s.prepare(l.nc))
		}
	}
	return err
}

// drain closes a connection after the server has sent all its messages. After hurry is
// closed, it waits at most handoverTimeout.
func (c *Conn) drain(hurry <-chan struct{}, l *line) {
	closed := l.nc.StatusChanged(nats.CLOSED)
	if err := l.nc.Drain(); err != nil { // it is not connected, so nothing is in flight
		l.nc.Close()
		return
	}
	select {
	case <-closed:
		return
	case <-time.After(drainTimeout + time.Second): // nats.go has closed it by then
	case <-hurry:
		select {
		case <-closed:
			return
		case <-time.After(handoverTimeout):
		}
	}
	l.nc.Close()
}

// asking keeps Rooms up to date.
func (c *Conn) asking(ctx context.Context) {
	for n := 0; wake(ctx, c.refresh); {
		if c.cfg.API == nil {
			continue
		}
		asked := time.Now()
		me, err := c.cfg.API.Me(ctx)
		if err != nil {
			c.log.Debug("rooms are not known anew", "err", err)
			n++
			rest(ctx, delay(n))
			poke(c.refresh)
			continue
		}
		n = 0
		c.mu.Lock()
		c.roomsAt = asked
		if !slices.Equal(c.rooms, me.Rooms) {
			c.rooms = me.Rooms
			poke(c.rekey)
			tell(c, c.cfg.OnRooms, slices.Clone(me.Rooms))
		}
		c.members(asked)
		c.confirmInDurableRooms()
		invited := map[bus.RoomID]time.Time{}
		for _, i := range me.Invitations {
			if invited[i.Room] = i.At; !c.invited[i.Room].Equal(i.At) {
				tell(c, c.cfg.OnInvited, i)
			}
		}
		c.invited = invited
		c.mu.Unlock()
	}
}

// Rooms returns the user's rooms, sorted by id, from the newest answer of the API. It
// is empty without DialConfig.API.
func (c *Conn) Rooms() []bus.RoomGrant {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.rooms)
}

// Publish sends a message to a room that is neither durable nor encrypted, and returns
// when a server has received it. While no server can be reached, Publish waits. If ctx
// ends before that, nothing was sent, and the error is Unavailable.
//
// Publish returns Forbidden if the user may not write in the room. It returns
// Unavailable if the connection breaks before the server has confirmed the message.
// The room may then have received it, and Publish does not send it again. Room.Send
// does not wait for the server.
func (c *Conn) Publish(ctx context.Context, room bus.RoomID, topic string, data []byte) error {
	topic, err := bus.ParseTopic(topic)
	if err == nil {
		room, err = bus.ParseRoomID(string(room))
	}
	if err != nil {
		return err
	}
	if slices.ContainsFunc(c.Rooms(), func(g bus.RoomGrant) bool { return g.Room == room && g.Encrypted }) {
		return bus.E(bus.Invalid, "room %s is encrypted: publish by Conn.Room", room)
	}
	if err := c.inTheClear(room); err != nil {
		return err
	}
	m := nats.NewMsg(bus.RoomSubject(room, c.key, topic))
	m.Data = data
	m.Header.Set(messageID, nuid.Next())
	taken, err := c.publish(ctx, room, m)
	if err != nil {
		return err
	}
	return c.deliver(ctx, room, m, taken)
}

// inTheClear returns an error if the client remembers the room as encrypted, whatever
// the servers say now. It looks up each other room once.
func (c *Conn) inTheClear(room bus.RoomID) error {
	if _, looked := c.clear.Load(room); looked {
		return nil
	}
	_, err := c.cfg.Keys.encrypted(room, false)
	if err == nil {
		c.clear.Store(room, nil)
	}
	return err
}

// Flush returns when a server has received everything that was published before. If
// ctx has no deadline, Flush waits at most 10 s. The error is Unavailable, or
// Unauthenticated if the user is suspended or revoked.
func (c *Conn) Flush(ctx context.Context) error {
	if _, bounded := ctx.Deadline(); !bounded {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
	}
	return c.withLive(ctx, func() error { return c.current().nc.FlushWithContext(ctx) })
}

func errRevoked(k bus.UserKey) error {
	return bus.E(bus.Unauthenticated, "%s is revoked, for good", k).WithHint("unibusctl user show %s", k)
}

func errSuspended(k bus.UserKey) error {
	return bus.E(bus.Unauthenticated, "%s is suspended", k).WithHint("ask an admin: unibusctl user resume %s", k)
}

// connected waits for the end of a handover. It returns an error if there is no
// connection then.
func (c *Conn) connected(ctx context.Context) error {
	if err := c.holdLine(ctx); err != nil {
		return err
	}
	defer c.publishing.RUnlock()
	if !c.current().nc.IsConnected() {
		return nats.ErrDisconnected
	}
	return nil
}

// withLive calls do. If do fails because the connection is lost, it waits for a
// connection and calls do again.
func (c *Conn) withLive(ctx context.Context, do func() error) error {
	for {
		now := c.state()
		err := nats.ErrDisconnected
		if now.status != Suspended {
			err = do()
		}
		switch {
		case err == nil:
			return nil
		case now.status == Suspended && ctx.Err() != nil:
			return errSuspended(c.key)
		case now.status == Closed:
			return bus.E(bus.Unavailable, "the connection is closed")
		case now.status == Revoked:
			return errRevoked(c.key)
		case ctx.Err() != nil:
			return bus.E(bus.Unavailable, "no server can be reached: %w", errors.Join(ctx.Err(), err)).WithHint("unibusctl cluster status")
		case errors.Is(err, nats.ErrMaxPayload):
			return bus.E(bus.Invalid, "the message is larger than the servers take: %w", err)
		case errors.As(err, new(net.Error)): // the message was not sent completely, so no server has it
		case !errors.Is(err, nats.ErrReconnectBufExceeded) && !errors.Is(err, nats.ErrConnectionClosed) && !errors.Is(err, nats.ErrDisconnected) && !errors.Is(err, nats.ErrConnectionReconnecting) && !errors.Is(err, nats.ErrStaleConnection):
			return bus.E(bus.Internal, "%w", err)
		}
		select {
		case <-ctx.Done():
		case <-now.moved:
		case <-time.After(firstDelay): // the status may be out of date
		}
	}
}

// Close ends all subscriptions and the connection. It sends the messages that were
// published before. Handlers may process messages that have already arrived for up to
// 2 s. Close can wait for a running handler, so a handler must not call it.
func (c *Conn) Close() {
	c.now(Closed)
	c.stop()
	c.done.Wait()
	c.mu.Lock()
	l, subs := c.live, slices.Collect(maps.Keys(c.subs))
	for _, s := range subs {
		s.abandon()
	}
	c.mu.Unlock()
	late, cancel := context.WithTimeout(context.WithoutCancel(c.life), handoverTimeout)
	defer cancel()
	c.drain(c.life.Done(), l)
	for _, s := range subs {
		s.finish(late)
	}
}

// whileOpen runs f in a goroutine that Close waits for. It returns false if the
// connection is already closed.
func (c *Conn) whileOpen(f func()) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.is.status == Closed {
		return false
	}
	c.done.Go(f)
	return true
}

const (
	// dutyEvery is the average time after which an owner checks whether a room needs a
	// new key, even without a notice. Notices may be lost.
	dutyEvery = 2 * time.Minute
	// dutyJitter spreads the owners of a room. The first one makes the key, and the
	// others find nothing to do.
	dutyJitter  = 2 * time.Second
	dutyTimeout = time.Minute
)

// keeping publishes the user's encryption key, and makes new keys for the encrypted
// rooms that the user owns.
func (c *Conn) keeping(ctx context.Context) {
	_, unannounced := c.cfg.Keys.Announce(ctx)
	for {
		patience := dutyEvery/2 + rand.N(dutyEvery)
		if unannounced != nil { // without the encryption key, no owner can give the user a room's key
			c.log.Warn("the encryption key is not published", "err", unannounced)
			patience = lastDelay
		}
		for _, g := range c.Rooms() {
			if g.Encrypted && g.Role == bus.Owner && unannounced == nil {
				c.duty(ctx, g.Room)
			}
		}
		select {
		case <-ctx.Done():
		case <-c.rekey:
		case <-time.After(patience):
		}
		if !rest(ctx, rand.N(dutyJitter)) {
			return
		}
		if unannounced != nil {
			_, unannounced = c.cfg.Keys.Announce(ctx)
		}
	}
}

func (c *Conn) duty(ctx context.Context, room bus.RoomID) {
	ctx, cancel := context.WithTimeout(ctx, dutyTimeout)
	defer cancel()
	err := c.cfg.Keys.Duty(ctx, room)
	if err != nil && ctx.Err() == nil {
		c.log.Warn("a room may need another key, and has none", "room", room, "err", err)
	}
	if bus.CodeOf(err) == bus.Unavailable { // if an epoch was interrupted, owners cannot write until the next one
		time.AfterFunc(lastDelay, func() { poke(c.rekey) })
	}
}
