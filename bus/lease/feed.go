package lease

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	mrand "math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

const (
	minReloadBackoff = 200 * time.Millisecond
	// maxReloadBackoff is the longest backoff before a reload. Without a backoff many Views could keep an overloaded cluster
	// overloaded. Detection, backoff and reload together still fit into a lease.
	maxReloadBackoff = 2 * time.Second
	// urgentRequestTimeout is the request timeout while a lease is running out. A request sent during a leader election is never
	// answered, and an election may take 9 s of the lease's 10 s, so no time is left for a longer wait.
	urgentRequestTimeout = 700 * time.Millisecond
	// feedStallTimeout is how long a feed may take to deliver one of this View's stored barriers before it counts as stalled.
	// For leases under 4 s it is half the lease.
	feedStallTimeout = 2 * time.Second
	// remoteFeedStallTimeout replaces feedStallTimeout for a feed from another node that has long been idle. That node has
	// probably died, and the election has used up most of the lease.
	remoteFeedStallTimeout = 400 * time.Millisecond
)

// Run feeds the View and renews its lease until ctx ends. Then it releases the lease.
// It never returns earlier.
func (v *View) Run(ctx context.Context) {
	var done sync.WaitGroup
	done.Go(func() { v.followStream(ctx) })
	done.Go(func() { v.keepLease(ctx) })
	done.Wait()
}

// followStream keeps the data current. Each attempt loads the whole stream into new data.
func (v *View) followStream(ctx context.Context) {
	pause := minReloadBackoff
	var lost time.Time // time at which the last working feed ended
	var p placement
	defer func() {
		if r := p.takeLocalReader(); r != nil {
			r.Close()
		}
	}()
	for next := urgentRequestTimeout; ctx.Err() == nil; {
		hurry := v.cfg.Now().Sub(lost) < v.cfg.Lease
		reqTimeout := urgentRequestTimeout
		if !hurry { // at a start there may be no leader yet, so the timeout grows only after a failure
			reqTimeout, next = next, min(2*next, stream.APITimeout)
		}
		node, err := v.runFeed(ctx, reqTimeout, hurry, &p)
		if ctx.Err() != nil {
			return
		}
		v.mu.Lock()
		lacking, atOnce := len(p.incomplete), v.live && node != v.feed.server &&
			(errors.Is(err, errRemoteConsumer) || errors.Is(err, errFeedStalled))
		if node != "" {
			p.recordFeedEnd(node, v.feed.server, v.live, v.live && v.feed.deliveredBarrier, err)
		}
		if v.live { // the feed worked until now
			pause, lost, next = minReloadBackoff, v.cfg.Now(), urgentRequestTimeout
		}
		v.live = false
		v.progress.loaded, v.progress.total = 0, 0
		if errors.Is(err, errUntrusted) {
			v.dropLease(err.Error())
			v.progress.gaveUp, v.progress.deadline = true, time.Time{}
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

// errUntrusted marks a feed whose earlier records may be wrong too, so the lease ends
// at once. A lost message is a smaller fault: the records before it came without a
// gap, so their barriers remain valid proofs, and the View applies no record after
// the gap.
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

// feedHeartbeat is the interval of heartbeats. It is long, because the barriers that
// arrive each second already show that a feed works.
const feedHeartbeat = 20 * time.Second

// loadIdleTimeout is how long a load waits for the next message.
const loadIdleTimeout = 1500 * time.Millisecond

var (
	errFeedStalled   = errors.New("the consumer does not deliver a stored barrier")
	errReplicaBehind = errors.New("the replica is older than the data of this process")
	errServerChanged = errors.New("this process has connected to another node")
	errRecordsLost   = errors.New("the replica has lost records: unibusctl cluster check --deep")
	// errReplicaOutdated is errRecordsLost with proof. Without a leader, a replica that only lags also appears to have lost
	// records.
	errReplicaOutdated  = fmt.Errorf("%w", errRecordsLost)
	errUnreadableRecord = errors.New("no node can read the record")
	errRemoteConsumer   = errors.New("the consumer is not on the node that this process is connected to")
	errLossAccepted     = errors.New("an operator has accepted a loss, so only what the servers have counts")
)

// watchFeed ends an unreliable feed. If a server can no longer read its disk, its
// consumers send heartbeats but no records. The caller holds mu.
func (v *View) watchFeed(now time.Time, server string) {
	f := &v.feed
	if !v.live || f.stop == nil {
		return
	}
	var why error
	switch {
	case v.isFeedStalled(now):
		why = errFeedStalled
	case server != "" && f.server != server:
		why = errServerChanged
	default:
		return
	}
	f.stop(why)
	f.stop = nil
}

// isFeedStalled reports whether the feed has failed to deliver one of this View's barriers although JetStream has stored
// it. The oldest such barrier counts, because a new one comes every second. A feed that still delivers records is only
// slow, as long as the lease allows it, and so is one that this process reads too slowly. The caller holds mu.
func (v *View) isFeedStalled(now time.Time) bool {
	stored, f, timeout := v.barriers.stored, &v.feed, feedStallTimeout
	if v.cfg.Lease != 0 {
		timeout = min(feedStallTimeout, v.cfg.Lease/2)
	}
	if len(stored) == 0 || f.reader.Waiting() > 0 {
		return false
	}
	if f.isRemoteIdle(now) {
		timeout = min(timeout, remoteFeedStallTimeout)
	}
	late := now.Sub(stored[0].ackedAt)
	return late > timeout && (now.Sub(f.lastRecordAt) > timeout || late > Longest/2)
}

// isRemoteIdle reports whether the feed is on another node, and has missed two renewals.
func (f *activeFeed) isRemoteIdle(now time.Time) bool {
	return f.reader != nil && f.reader.Node != f.server && now.Sub(f.lastRecordAt) > 3*renewInterval
}

// runFeed consumes the stream until an error occurs. reqTimeout applies to its requests, and hurry is true while a lease
// is running out. It returns the node whose replica it read, or "" if it got no consumer.
func (v *View) runFeed(ctx context.Context, reqTimeout time.Duration, hurry bool, p *placement) (node string, err error) {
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
	preferredNode, holes := p.chooseNode(info.Cluster, own, v.cfg.Brief), p.countIncomplete(info.Cluster)
	if reader == nil {
		timeout := reqTimeout + time.Duration(info.State.NumSubjects)*openTimePerKey //nolint:gosec // a count of keys
		if !hurry && preferredNode != "" {                                           // the right node is worth more time than a leader that does not answer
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
			if p.localReader = v.openLocal(ctx, own, wait); p.localReader != nil {
				stop(errRemoteConsumer)
			}
		})
	}
	return reader.Node, v.consume(ctx, activeFeed{
		reader: reader, stop: stop, server: own, incompleteReplicas: holes,
		onlySuspected: !p.outdated,
	}, s, info, reqTimeout)
}

// checkIdentity deletes all data if the stream was recreated. No earlier revision
// means anything then.
func (v *View) checkIdentity(created time.Time) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	known := v.data.created
	if known.IsZero() || known.Equal(created) {
		return nil
	}
	v.dropLease("the stream was made again")
	v.lossDetector.rollback = nil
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
	loading, catchesUp, behind := true, false, time.Time{}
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
		if lost && !catchesUp && (f.incompleteReplicas < stream.Replicas || f.onlySuspected && d.isOutdated() ||
			!d.denyMissingKeys(ctx, v.cfg.Conn)) {
			return lacks()
		}
		forgotten := f.incompleteReplicas < stream.Replicas && d.lacksRecordAt(v.Memory().Record) // else no replica has the record
		if loading = catchesUp || forgotten || !v.installData(d, f); !loading {
			f.reader.Silence = idleTimeout // watchFeed notices a fault earlier
			return nil
		}
		if behind.IsZero() {
			behind, f.reader.Silence = v.cfg.Now(), loadIdleTimeout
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
		if v.data.superseded {
			return errLossAccepted
		}
		v.refreshStreamLevel(ctx)
	}
	return context.Cause(ctx)
}

// countKeys returns the state of the stream, with a list of its barriers.
func countKeys(ctx context.Context, s jetstream.Stream) (*jetstream.StreamInfo, error) {
	return s.Info(ctx, jetstream.WithSubjectFilter(stream.Subject(stream.Users, stream.BarrierPrefix+">")))
}

// confirmLoss is lacksRecords, but fetches the stream state again before it blames the replica. The leader counts the keys a
// moment before it lists the barriers, and a barrier that expires in between looks like a lost record.
func (d *viewData) confirmLoss(before jetstream.StreamState, again func() (jetstream.StreamState, error)) bool {
	if !d.lacksRecords(before) || d.isOutdated() {
		return d.lacksRecords(before)
	}
	state, err := again()
	return err != nil || d.lacksRecords(state)
}

// lacksRecords reports whether the replica has lost records of these newly loaded data.
//
// The stream may have had more records before the load than were loaded. The server
// counts keys in memory, but does not deliver a record that is damaged on its disk. A
// record's key never disappears. Barriers do not count: a server that was killed brings
// back old ones that had made room for newer ones, and never lets them expire again.
// The state must list the barriers of the stream.
//
// If only the newest record of a key is lost, an older one takes its place, such as the
// one from before a revoke. No count shows that: see isOutdated.
func (d *viewData) lacksRecords(before jetstream.StreamState) bool {
	return uint64(d.Len()+len(before.Subjects)) < before.NumSubjects || d.isOutdated() //nolint:gosec // not negative
}

// denyMissingKeys marks as unreadable the keys that the stream leader lists but no replica delivers. It reports whether the leader
// returned that list.
func (d *viewData) denyMissingKeys(ctx context.Context, nc *nats.Conn) bool {
	ctx, cancel := context.WithTimeout(ctx, stream.APITimeout)
	defer cancel()
	subjects, err := stream.Subjects(ctx, nc, usersStream, stream.Subject(stream.Users, ">"))
	if err != nil {
		return false
	}
	for _, subject := range subjects {
		key := strings.TrimPrefix(subject, stream.Subject(stream.Users, ""))
		if !d.Has(key) && !strings.HasPrefix(key, stream.BarrierPrefix) {
			d.Deny(key, errUnreadableRecord)
		}
	}
	return true
}

// advance records the position up to which the stream has been read.
func (d *viewData) advance(r stream.Record) { d.lastSeq, d.lastTime = r.Revision, r.At }

func (v *View) loadRecord(d *viewData, r stream.Record) error {
	d.advance(r)
	if !strings.HasPrefix(r.Key, stream.BarrierPrefix) {
		d.Put(r)
		return nil
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if r.Key == rollbackKey {
		v.applyRollbackRecord(d, r)
		return nil
	}
	b, err := v.recordHolders(r, true)
	d.applyBarrierSum(b)
	if v.cfg.Now().Sub(r.At) > Longest+stream.ClockTolerance {
		return nil // a service without a lease may be of a later level
	}
	return err
}

// installData replaces the data by newly loaded ones. It acknowledges all records
// that are newer than before, because a writer may wait for them.
//
// It returns false if the replica is older than the View's data and the lease still
// runs. The lease was proven for newer data, so the View keeps the old ones. Without
// a lease the replica may be right, since records expire.
func (v *View) installData(d viewData, f activeFeed) bool {
	v.mu.Lock()
	if d.lastSeq < v.data.lastSeq {
		if _, held := v.leaseLocked(); held {
			v.mu.Unlock()
			return false
		}
		v.barriers.provenAt = time.Time{}
		clear(v.barriers.inflight) // these tokens are older than these data
	}
	if d.isOutdated() { // before anybody can decide on the older record
		v.stopForLostRecords(&d)
	}
	f.lastRecordAt = v.cfg.Now()
	v.progress.loaded, v.progress.total = 0, 0
	v.feed, v.barriers.stored = f, nil
	var changes []access.Change
	if !v.data.created.IsZero() { // nobody waits for a boot without an earlier barrier
		changes = d.Since(v.data.Table)
	}
	v.data, v.live = d, true
	v.lossDetector.trackNewestRecord(&v.data)
	v.lossDetector.observePosition(Place{d.created, d.lastSeq, d.lastTime, v.cfg.Node, ""})
	clear(v.accessCache)
	if v.fault == faultLoading || v.fault == faultAbsent {
		v.fault = "no barrier yet"
	}
	acks := v.holds.pendingFor(changes, d.created, "")
	v.wake()
	v.barriers.wakeLoop()
	v.mu.Unlock()
	for _, b := range v.State().Broken() {
		logUnreadableRecord(v.log, b.Key, b.Revision, b.Err)
	}
	v.dispatchChanges(acks)
	return true
}

// applyRecord adds one new record to the current data. writer is the instance that has
// written it; "": unknown.
func (v *View) applyRecord(r stream.Record, writer string) error {
	v.mu.Lock()
	v.data.advance(r)
	v.lossDetector.observePosition(Place{v.data.created, r.Revision, r.At, v.cfg.Node, ""})
	v.feed.lastRecordAt = v.cfg.Now()
	if r.Key == rollbackKey {
		v.applyRollbackRecord(&v.data, r)
		v.data.superseded = v.data.rollback.Accepted && v.data.rollback.revision == r.Revision
		v.wake()
		v.mu.Unlock()
		return nil
	}
	if strings.HasPrefix(r.Key, stream.BarrierPrefix) {
		moved, err := v.handleBarrier(r)
		if moved {
			v.wake()
		}
		v.mu.Unlock()
		return err
	}
	v.progress.extend(recordTimeout)
	v.data.Table = v.data.Clone() // others may read the present one
	v.data.Put(r)
	v.lossDetector.trackNewestRecord(&v.data)
	c := access.ChangeOf(r.Key, r.Revision)
	state := v.data.At(v.cfg.Now(), v.levels.proven)
	for _, u := range state.Affected(c) {
		delete(v.accessCache, u)
	}
	acks := v.holds.pendingFor([]access.Change{c}, v.data.created, writer)
	v.wake()
	v.mu.Unlock()
	if err := state.Unreadable(r.Key); err != nil {
		logUnreadableRecord(v.log, r.Key, r.Revision, err)
	}
	v.dispatchChanges(acks)
	return nil
}

// logUnreadableRecord logs an undecodable record, which needs an operator.
func logUnreadableRecord(log *slog.Logger, key string, revision uint64, err error) {
	log.Error("record cannot be decoded; its key is denied", "bucket", stream.Users, "key", key, "revision", revision, "err", err)
}
