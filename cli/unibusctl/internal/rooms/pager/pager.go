// Package pager notifies people about a room's alerts, and escalates until someone acknowledges them.
//
// A missed page is worse than an extra one, so the pager sends a page when in doubt. If the pager can't do its job, it
// reports that in its status and notifies people's phones. It also stops sending heartbeats to its external monitoring
// service.
//
// For failover, several processes can run as the same user. All of them watch the cluster and listen for button presses
// (monitor.go, outage.go, buttons.go). One process at a time is active, which it claims by holding a lease. Only the
// active process reads the room (worker.go) and sends alert notifications (scheduler.go, updates.go). It tracks what
// each phone is showing (lane.go), and records each page so that another process can take over (records.go).
//
// Pure functions decide whom to page (roster.go), when (escalation.go) and with what text (notification.go).
package pager

import (
	"context"
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/rooms/alerts"
	"unibus.internal/cli/unibusctl/internal/rooms/messaging"
	"unibus.internal/cli/unibusctl/internal/rooms/ntfy"
)

// requestTimeout limits API requests. It is short, so that pages are barely delayed when the cluster has no quorum.
const requestTimeout = 3 * time.Second

// maxQueuedNotes limits the notes that are waiting to be published in the room. Further ones are only logged.
const maxQueuedNotes = 100

// Options configures a pager. At least one delivery channel must be set: Ntfy or Forwarder.Command.
type Options struct {
	messaging.ForwarderOptions
	First       []bus.RoomID    // rooms whose members are the first escalation steps
	Wait        time.Duration   // time between escalation steps
	MinSeverity alerts.Severity // less severe alerts arrive silently, and do not escalate
	Ntfy        *ntfy.Server    // may be nil
	ExecFrom    int             // the first step at which the command runs in addition to ntfy
	Quota       int             // messages that ntfy accepts in a day; 0: no limit
	Ping        *url.URL        // requested every minute while the pager works; may be nil
	MemoryFile  string          // stores the members and the confirmed phones across restarts; empty: they aren't stored
}

// pager is the state of one call of Run.
type pager struct {
	dialog.Session
	opts     Options
	api      *client.Client
	channels *channels
	status   *status

	clockOffset     atomic.Int64 // the cluster's time minus the local time
	isConnected     atomic.Bool  // to a NATS server
	hasHeldLease    atomic.Bool  // this process has held the lease
	hasListened     atomic.Bool  // ntfy has accepted a subscription to the buttons
	hasCheckedLogin atomic.Bool  // the login to ntfy has been checked

	buttonPressQueued chan struct{} // a press was added to presses
	listenersChanged  chan struct{} // the people who can be paged have changed
	notes             chan string   // for the active worker to publish

	probedRosterAt time.Time // only watchCluster uses it

	mu          sync.Mutex
	persistent  persistentState
	refreshedAt time.Time // when the request for persistent.Roster began
	presses     []verifiedPress

	reviewMu           sync.Mutex // lock before mu
	printedSchedule    []string   // the escalation steps as last printed
	printedUnconfirmed []bus.Handle
	listeners          []bus.Handle // the users whose button presses are subscribed to

	saveMu           sync.Mutex // lock before mu
	lastSavedJSON    []byte
	warnedSaveFailed bool
}

// Run runs the pager. It pages people while this process is the active worker, and stands by otherwise. It returns when
// ctx is canceled, or when the pager loses its access, in which case it first notifies the people on call.
func Run(ctx context.Context, session *messaging.Session, o Options) error {
	p := newPager(session.Console, session.API, o)
	p.loadState()

	// Wrap the session's Dial, so that the pager knows whether it is connected.
	watchedSession := *session
	watchedSession.Dial = func(ctx context.Context, configure func(*client.DialConfig)) (*client.Conn, error) {
		conn, err := session.Dial(ctx, func(cfg *client.DialConfig) {
			configure(cfg)
			onStatus := cfg.OnStatus
			cfg.OnStatus = func(s client.Status) {
				p.isConnected.Store(s == client.Connected)
				onStatus(s)
			}
		})
		p.isConnected.Store(err == nil)
		return conn, err
	}

	// These goroutines also run while this process is a standby.
	watchCtx, stop := context.WithCancel(ctx)
	var watchers sync.WaitGroup
	watchers.Go(func() { p.watchCluster(watchCtx) })
	if o.Ntfy != nil {
		watchers.Go(func() { p.listenForButtons(watchCtx) })
		watchers.Go(func() { p.watchLogin(watchCtx) })
	}
	if o.Ping != nil {
		watchers.Go(func() { p.pingMonitor(watchCtx) })
	}

	// Several pager processes may run. p.work runs only while this one holds the lease, which makes it the active
	// worker.
	err := watchedSession.WithLease(ctx, o.ForwarderOptions, p.work)
	stop()
	watchers.Wait()

	if ctx.Err() == nil && err != nil {
		p.sendLastNotice(ctx, err)
	}
	return err
}

// newPager returns a pager, which notifies the people on call about a room's alerts. It hasn't connected or loaded its
// saved state yet.
func newPager(c dialog.Session, api *client.Client, o Options) *pager {
	p := &pager{
		Session: c, opts: o, api: api, status: &status{Session: c}, persistent: newPersistentState(),
		buttonPressQueued: make(chan struct{}, 1), // signals that someone has pressed a notification's button
		listenersChanged:  make(chan struct{}, 1),
		notes:             make(chan string, maxQueuedNotes), // texts to publish in the room
	}

	// Pages go out through the ntfy push service, a shell command, or both. o.Forwarder runs that command. With both,
	// the command joins in from escalation step o.ExecFrom.
	p.channels = &channels{
		ntfy: o.Ntfy, command: o.Forwarder, commandFromStep: o.ExecFrom, quota: o.Quota, now: p.now, status: p.status,
		// The command is normally run for a room message, whose room and sender it gets in its environment. A page has
		// no such message, so supply a stand-in from the pager's own user, and that user's name.
		commandIdentity: func() (client.Message, bus.Handle) {
			members := p.cachedRoster()
			self, _ := members.member(members.Pager)
			return client.Message{Room: o.Room, Sender: members.Pager}, self.Handle
		},
	}
	return p
}

// now returns the time of the cluster, even if the local clock is wrong.
func (p *pager) now() time.Time { return p.Now().Round(0).Add(time.Duration(p.clockOffset.Load())) }

// wake does a non-blocking send on c, which must have a buffer of one.
func wake(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
