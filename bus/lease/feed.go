package lease

import (
	"context"
	"errors"
	"fmt"
	mrand "math/rand/v2"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

const (
	minReloadBackoff = 200 * time.Millisecond
	// maxReloadBackoff is the longest pause before a View reloads the stream after a failure. Without a pause many Views could
	// keep an overloaded cluster overloaded. Detecting the failure, pausing and reloading together still take less than one
	// lease.
	maxReloadBackoff = 2 * time.Second
	// urgentRequestTimeout is the request timeout while a lease is running out. A request sent during a leader election is never
	// answered, and an election may take 9 s of the lease's 10 s, so no time is left for a longer wait.
	urgentRequestTimeout = 700 * time.Millisecond
	// feedStallTimeout is how long the View's consumer may take to deliver a barrier record that JetStream has stored. After
	// that the consumer is considered stalled. For leases under 4 s, half the lease is used instead.
	feedStallTimeout = 2 * time.Second
	// remoteFeedStallTimeout replaces feedStallTimeout if the View's consumer is on another node and has long been idle. That
	// node has probably died, and the leader election has used up most of the lease.
	remoteFeedStallTimeout = 400 * time.Millisecond
)

// Run keeps the View up to date and renews its lease until ctx is done. It then releases the lease and returns. It never
// returns earlier.
func (v *View) Run(ctx context.Context) {
	var done sync.WaitGroup
	done.Go(func() { v.followStream(ctx) })
	done.Go(func() { v.keepLease(ctx) })
	done.Wait()
}

// followStream consumes the users stream to keep the View up to date, until ctx is done. After each failure it reloads the
// whole stream into a new table.
func (v *View) followStream(ctx context.Context) {
	pause := minReloadBackoff
	var lost time.Time // time at which the last working feed ended
	var p replicaPicker
	defer func() {
		if r := p.takeLocalReader(); r != nil {
			r.Close()
		}
	}()
	for next := urgentRequestTimeout; ctx.Err() == nil; {
		hurry := v.cfg.Now().Sub(lost) < v.cfg.Lease
		reqTimeout := urgentRequestTimeout
		if !hurry { // at a start there may be no leader yet, so the timeout grows only after a failure
			reqTimeout = next
			next = min(2*next, stream.APITimeout)
		}
		node, err := v.runFeed(ctx, reqTimeout, hurry, &p)
		if ctx.Err() != nil {
			return
		}
		v.mu.Lock()
		lacking := len(p.incomplete)
		wasRemote := v.live && node != v.feed.server
		atOnce := wasRemote && (errors.Is(err, errRemoteConsumer) || errors.Is(err, errFeedStalled))
		if node != "" {
			p.recordFeedEnd(node, v.feed.server, v.live, v.live && v.feed.deliveredBarrier, err)
		}
		if v.live { // the feed worked until now
			pause = minReloadBackoff
			lost = v.cfg.Now()
			next = urgentRequestTimeout
		}
		v.live = false
		v.progress.loaded = 0
		v.progress.total = 0
		if errors.Is(err, errUntrusted) {
			v.dropLease(err.Error())
			v.progress.gaveUp = true
			v.progress.deadline = time.Time{}
		}
		if errors.Is(err, errRecordsLost) {
			v.fault = err.Error()
		}
		v.wake()
		v.mu.Unlock()
		if errors.Is(err, errRemoteConsumer) {
			v.log.Info("feed moves to the own node", "stream", usersStream, "from", node)
		} else {
			v.log.Warn("feed lost; reloading", "stream", usersStream, "err", err)
		}
		if atOnce {
			continue
		}
		select {
		case <-ctx.Done():
		case <-time.After(pause/2 + mrand.N(pause)): // a random pause, so that not all Views reload at once
		}
		if (node != "" || !hurry) && len(p.incomplete) == lacking { // retrying a request is cheap for the cluster, retrying a load is not
			pause = min(2*pause, maxReloadBackoff)
		}
	}
}

// errUntrusted marks a consumer failure after which the records already read may be wrong too, so the lease ends at once. A
// lost message is not such a failure. The records before it arrived without a gap, so their barriers remain valid, and the
// View applies no record after the gap.
var errUntrusted = errors.New("untrusted")

// activeFeed is the state of the consumer that currently feeds the View. View.mu guards it.
type activeFeed struct {
	reader             *stream.Reader
	stop               context.CancelCauseFunc
	server             string    // the node to which this process was connected when the feed began
	lastRecordAt       time.Time // time of the last record
	incompleteReplicas int       // see placement.countIncomplete
	onlySuspected      bool      // the incomplete replicas are only suspected, not proven
	deliveredBarrier   bool      // the feed has delivered one of this View's barriers
}

// feedHeartbeat is the heartbeat interval of the View's consumer. It is long because the barrier records that arrive each
// second already show that the consumer works.
const feedHeartbeat = 20 * time.Second

// loadIdleTimeout is how long a View waits for the next message while it loads the stream.
const loadIdleTimeout = 1500 * time.Millisecond

var (
	errFeedStalled   = errors.New("the consumer does not deliver a stored barrier")
	errReplicaBehind = errors.New("the replica is older than the data of this process")
	errServerChanged = errors.New("this process has connected to another node")
	errRecordsLost   = errors.New("the replica has lost records: unibusctl cluster check --deep")
	// errReplicaOutdated wraps errRecordsLost for a loss that is certain and not only suspected. Without a stream leader, a
	// replica that merely lags also appears to have lost records.
	errReplicaOutdated  = fmt.Errorf("%w", errRecordsLost)
	errUnreadableRecord = errors.New("no node can read the record")
	errRemoteConsumer   = errors.New("the consumer is not on the node that this process is connected to")
	errLossAccepted     = errors.New("an operator has accepted a loss, so only what the servers have counts")
)

// runFeed consumes the stream until an error occurs. reqTimeout applies to its requests, and hurry is true while a lease
// is running out. It returns the node whose replica it read, or "" if it got no consumer.
func (v *View) runFeed(ctx context.Context, reqTimeout time.Duration, hurry bool, p *replicaPicker) (node string, err error) {
	reader := p.takeLocalReader()
	defer func() {
		if reader != nil {
			reader.Close()
		}
	}()
	actx, cancel := context.WithTimeout(ctx, reqTimeout)
	defer cancel()
	if v.streamHandle == nil { // caching the stream saves a request while the lease is running out
		if v.streamHandle, err = stream.Find(actx, v.js, usersStream); errors.Is(err, jetstream.ErrStreamNotFound) {
			v.setFault(faultAbsent)
		}
		if err != nil {
			return "", fmt.Errorf("stream %s: %w", usersStream, err)
		}
	}
	s := v.streamHandle
	// The barriers are counted before the load: see viewData.lacksRecords.
	info, err := countKeys(actx, s)
	if errors.Is(err, jetstream.ErrStreamNotFound) { // Find proves it at the next attempt
		v.streamHandle = nil
	}
	if err != nil {
		return "", fmt.Errorf("stream %s: %w", usersStream, err)
	}
	level, err := stream.LevelOf(info.Config)
	if err == nil {
		err = stream.Check(info.Config)
	}
	if err != nil {
		return "", fmt.Errorf("%w: %w", errUntrusted, err)
	}
	v.setStreamLevel(level)
	if err := v.checkIdentity(info.Created); err != nil {
		return "", err
	}
	own := v.cfg.Conn.ConnectedServerName()
	preferredNode := p.chooseNode(info.Cluster, own, v.cfg.Brief)
	holes := p.countIncomplete(info.Cluster)
	if reader == nil {
		timeout := reqTimeout + time.Duration(info.State.NumSubjects)*openTimePerKey
		if !hurry && preferredNode != "" { // the right node is worth more time than a leader that does not answer
			timeout += stream.APITimeout
		}
		v.mu.Lock()
		if v.progress.deadline.IsZero() { // only once: a leader without a quorum answers too
			v.progress.extend(timeout - reqTimeout + stream.APITimeout)
		}
		v.mu.Unlock()
		octx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		if reader, err = stream.Open(octx, v.cfg.Conn, usersStream, preferredNode, feedConsumer()); err != nil {
			return "", fmt.Errorf("stream %s: %w", usersStream, err)
		}
	}
	var moving sync.WaitGroup
	defer moving.Wait()
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	if v.cfg.Lease != 0 && reader.Node != own && hasReplica(info.Cluster, own) {
		wait := localFeedDelay
		switch {
		case preferredNode == own:
		case p.outdated:
			wait = localFeedRepairDelay
		default:
			wait = localFeedRetryDelay
		}
		moving.Go(func() {
			p.localReader = v.openLocal(ctx, own, wait)
			if p.localReader != nil {
				stop(errRemoteConsumer)
			}
		})
	}
	return reader.Node, v.consume(ctx, activeFeed{
		reader: reader, stop: stop, server: own, incompleteReplicas: holes,
		onlySuspected: !p.outdated,
	}, s, info, reqTimeout)
}

// checkIdentity checks that the stream has not been recreated, by comparing created with the creation time that the View
// knows. If they differ, earlier revisions are meaningless: it discards the View's data and lease, and returns errUntrusted.
func (v *View) checkIdentity(created time.Time) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	known := v.data.created
	if known.IsZero() || known.Equal(created) {
		return nil
	}
	v.dropLease("the stream was made again")
	v.lossDetector.rollback = nil
	v.dater = barrierDater{}
	v.data = viewData{Table: access.NewTable(v.cfg.Keep)}
	clear(v.accessCache)
	return fmt.Errorf("%w: stream %s was made again at %s", errUntrusted, usersStream, created.Format(time.RFC3339Nano))
}

func (v *View) consume(ctx context.Context, f activeFeed, s jetstream.Stream, before *jetstream.StreamInfo, timeout time.Duration) error {
	d := viewData{Table: access.NewTable(v.cfg.Keep), created: before.Created}
	idleTimeout := f.reader.Silence
	f.reader.Silence = loadIdleTimeout
	if f.reader.Node == f.server || v.cfg.Brief { // the server may stop at a damaged record that another node still has
		f.reader.Silence = urgentRequestTimeout
	}
	f.reader.Silence = max(f.reader.Silence, timeout) // it grows with each failure, or a busy cluster would never be loaded
	loaded := uint64(0)
	v.updateProgress(0, f.reader.Pending)
	loading := true
	catchesUp := false
	behind := time.Time{}
	lacks := func() error {
		if d.isOutdated() {
			return fmt.Errorf("%s: %w", f.reader.Node, errReplicaOutdated)
		}
		return fmt.Errorf("%s: %w", f.reader.Node, errRecordsLost)
	}
	ready := func() error {
		d.findRegressions(&v.data) // only this goroutine changes them
		v.mu.RLock()
		d.applyCheckpoint(v.lossDetector.Checkpoint)
		v.mu.RUnlock()
		// If no replica is complete, a missing record denies its own key, and installData decides the rest.
		lost := d.confirmLoss(before.State, func() (jetstream.StreamState, error) {
			actx, cancel := context.WithTimeout(ctx, stream.APITimeout)
			defer cancel()
			info, err := countKeys(actx, s)
			if err != nil {
				return jetstream.StreamState{}, err
			}
			return info.State, nil
		})
		// A replica that has just rejoined is still catching up. Treating it as damaged would keep this process on
		// another node for minutes, and make it depend on two nodes.
		catchesUp = lost && f.incompleteReplicas == 0 && d.lastSeq < before.State.LastSeq
		if lost && !catchesUp {
			anotherMayBeComplete := f.incompleteReplicas < stream.Replicas || (f.onlySuspected && d.isOutdated())
			if anotherMayBeComplete || !d.denyMissingKeys(ctx, v.cfg.Conn) {
				return lacks()
			}
		}
		forgotten := f.incompleteReplicas < stream.Replicas && d.lacksRecordAt(v.PersistedState().Record) // else no replica has the record
		loading = catchesUp || forgotten || !v.installData(d, f)
		if !loading {
			f.reader.Silence = idleTimeout // watchFeed notices a fault earlier
			return nil
		}
		if behind.IsZero() {
			behind = v.cfg.Now()
			f.reader.Silence = loadIdleTimeout
		}
		switch {
		case v.cfg.Now().Sub(behind) <= loadIdleTimeout:
			return nil
		case forgotten:
			return lacks()
		}
		return errReplicaBehind
	}
	if f.reader.Pending == 0 {
		_ = ready() // errReplicaBehind needs more time
	}
	prefix := stream.Subject(stream.Users, "")
	for m, err := range f.reader.Messages(ctx) {
		switch {
		case errors.Is(err, stream.ErrForeign):
			return fmt.Errorf("%w: stream %s: %w", errUntrusted, usersStream, err)
		case catchesUp && errors.Is(err, nats.ErrTimeout): // no more records arrive, so the replica was not just catching up
			return lacks()
		case err != nil:
			return fmt.Errorf("stream %s: %w", usersStream, err)
		}
		r := m.Record(prefix)
		if loading {
			if err := v.loadRecord(&d, r); err != nil {
				return err
			}
			loaded++
			v.updateProgress(loaded, m.Pending)
			if m.Pending == 0 {
				if err := ready(); err != nil {
					return err
				}
			}
			continue
		}
		if err := v.applyRecord(r, m.Header.Get(WriterHeader)); err != nil {
			return err
		}
		if v.data.staleAfterAcceptedLoss {
			return errLossAccepted
		}
		v.refreshStreamLevel(ctx)
	}
	return context.Cause(ctx)
}
