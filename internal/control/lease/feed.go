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

	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/stream"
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

// followStream keeps the View, an in-memory copy of the access records, up to date until ctx is canceled. Each
// iteration runs one feed: a consumer that loads the whole users stream from one replica, and then follows it. When the
// feed fails, followStream pauses and starts another, possibly on another replica.
func (v *View) followStream(ctx context.Context) {
	backoff := minReloadBackoff
	var lastWorkedAt time.Time // when the last working feed stopped
	var picker replicaPicker   // remembers which replicas have failed, and chooses the next

	// Close any consumer that was opened for a next feed that never starts.
	defer func() {
		if r := picker.takeLocalReader(); r != nil {
			r.Close()
		}
	}()

	for growingTimeout := urgentRequestTimeout; ctx.Err() == nil; {
		// Choose the request timeout. Just after a working feed has stopped, the lease is still valid but running out.
		// That is urgent, so keep the timeout short, to leave time for retries. Otherwise, as at startup, double it
		// with each attempt. It starts short because there may be no leader yet.
		isUrgent := v.cfg.Now().Sub(lastWorkedAt) < v.cfg.Lease
		reqTimeout := urgentRequestTimeout
		if !isUrgent {
			reqTimeout = growingTimeout
			growingTimeout = min(2*growingTimeout, stream.APITimeout)
		}

		node, err := v.runFeed(ctx, reqTimeout, isUrgent, &picker) // blocks until the feed fails; node is "" if it got no consumer
		if ctx.Err() != nil {
			return
		}

		// The feed has stopped. isFeedLive still tells whether it had finished loading. No pause is needed if it had
		// been working on another node, and either stalled or was stopped in favor of the local replica.
		v.mu.Lock()
		incompleteBefore := len(picker.incompleteNodes)
		wasRemote := v.isFeedLive && node != v.feed.localNode
		shouldRetryAtOnce := wasRemote && (errors.Is(err, errRemoteConsumer) || errors.Is(err, errFeedStalled))

		// Tell the picker how this replica did.
		if node != "" {
			picker.recordFeedEnd(node, v.feed.localNode, v.isFeedLive, /* hadLoaded */
				v.isFeedLive && v.feed.deliveredBarrier /* had also renewed the lease */, err)
		}
		if v.isFeedLive { // the feed worked until now, so reset the backoff and the timeout
			backoff = minReloadBackoff
			lastWorkedAt = v.cfg.Now()
			growingTimeout = urgentRequestTimeout
		}

		// Mark the View as having no feed.
		v.isFeedLive = false
		v.progress.loaded = 0
		v.progress.total = 0

		if errors.Is(err, errUntrusted) { // the records already read may be wrong too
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

		if shouldRetryAtOnce {
			continue
		}
		select {
		case <-ctx.Done():
		case <-time.After(backoff/2 + mrand.N(backoff)): // a random pause, so that not all Views reload at once
		}

		// Double the backoff if this attempt meets both conditions below.
		if (node != "" || !isUrgent) && // it began a load, which is costly for the cluster, or there is no hurry
			len(picker.incompleteNodes) == incompleteBefore { // it made no progress by ruling out a replica
			backoff = min(2*backoff, maxReloadBackoff)
		}
	}
}

// errUntrusted marks a consumer failure after which the records already read may be wrong too, so the lease is dropped
// immediately. A lost message is not such a failure. The records before it arrived without a gap, so their barriers
// remain valid, and the View applies no record after the gap.
var errUntrusted = errors.New("untrusted")

// activeFeed is the state of the consumer that currently feeds the View. View.mu guards it.
type activeFeed struct {
	reader              *stream.Reader
	stop                context.CancelCauseFunc
	localNode           string    // the node to which this process was connected when the feed began
	lastRecordAt        time.Time // time of the last record
	incompleteReplicas  int       // see replicaPicker.countIncomplete
	isLossOnlySuspected bool      // the incomplete replicas are only suspected, not confirmed
	deliveredBarrier    bool      // the feed has delivered one of this View's barriers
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
	// errConfirmedLoss wraps errRecordsLost for a loss that is certain and not only suspected. Without a stream leader, a
	// replica that merely lags also appears to have lost records.
	errConfirmedLoss    = fmt.Errorf("%w", errRecordsLost)
	errUnreadableRecord = errors.New("no node can read the record")
	errRemoteConsumer   = errors.New("the consumer is not on the node that this process is connected to")
	errLossAccepted     = errors.New("an operator has accepted a loss, so only what the servers have counts")
)

// runFeed runs one feed for the View, an in-memory copy of the access records. It checks the users stream, opens a
// consumer on the replica that picker chooses, and then loads and follows the stream until an error occurs. It returns
// that error and the replica's node, or "" if it got no consumer.
//
// reqTimeout applies to each request. isUrgent is true while the View's lease is running out.
func (v *View) runFeed(ctx context.Context, reqTimeout time.Duration, isUrgent bool, picker *replicaPicker) (node string, err error) {
	reader := picker.takeLocalReader() // a consumer that the previous feed has opened for this one, or nil
	defer func() {
		if reader != nil {
			reader.Close()
		}
	}()

	// Look up the stream.
	reqCtx, cancel := context.WithTimeout(ctx, reqTimeout)
	defer cancel()
	if v.streamHandle == nil { // caching the stream saves a request while the lease is running out
		if v.streamHandle, err = stream.Find(reqCtx, v.js, usersStream); errors.Is(err, jetstream.ErrStreamNotFound) {
			v.setFault(faultAbsent)
		}
		if err != nil {
			return "", fmt.Errorf("stream %s: %w", usersStream, err)
		}
	}
	usersHandle := v.streamHandle
	// Get the stream's info, with the number of its keys. The load is later checked against that number, to detect
	// missing records.
	info, err := countKeys(reqCtx, usersHandle)
	if errors.Is(err, jetstream.ErrStreamNotFound) { // the next attempt calls Find, which confirms whether the stream is really gone
		v.streamHandle = nil
	}
	if err != nil {
		return "", fmt.Errorf("stream %s: %w", usersStream, err)
	}

	// Check that this is still the same stream, and that it is configured as expected.
	level, err := stream.LevelOf(info.Config)
	if err == nil {
		err = stream.Check(info.Config)
		if level < stream.OldestRunnableLevel {
			v.setTooOld(err)
		}
	}
	if err != nil {
		return "", fmt.Errorf("%w: %w", errUntrusted, err)
	}
	v.setStreamLevel(level)
	if err := v.checkIdentity(info.Created); err != nil {
		return "", err
	}

	// Choose a replica and open a consumer on it, unless there already is one.
	localNode := v.cfg.Conn.ConnectedServerName()
	preferredNode := picker.chooseNode(info.Cluster, localNode, v.cfg.Brief) // Brief marks a short-lived process
	incompleteReplicas := picker.countIncomplete(info.Cluster)               // the number of replicas already found to lack records
	if reader == nil {
		// Opening takes longer the more keys there are. Without a hurry, allow extra time to reach the preferred node.
		openTimeout := reqTimeout + time.Duration(info.State.NumSubjects)*openTimePerKey
		if !isUrgent && preferredNode != "" {
			openTimeout += stream.APITimeout
		}

		// The stream has answered, so give the load as a whole a deadline: the extra time allowed above, plus one API
		// timeout. Do so only once. A leader without a quorum answers too, and would otherwise prolong the deadline
		// forever.
		v.mu.Lock()
		if v.progress.deadline.IsZero() {
			v.progress.extend(openTimeout - reqTimeout + stream.APITimeout)
		}
		v.mu.Unlock()

		openCtx, cancel := context.WithTimeout(ctx, openTimeout)
		defer cancel()
		if reader, err = stream.Open(openCtx, v.cfg.Conn, usersStream, preferredNode, feedConsumer()); err != nil {
			return "", fmt.Errorf("stream %s: %w", usersStream, err)
		}
	}

	// A service with a lease prefers its local replica. If the consumer is on another node, try to open a local one in
	// the background. On success, stop this feed, and leave the local consumer in picker for the next.
	var localOpener sync.WaitGroup
	defer localOpener.Wait()
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	if v.cfg.Lease != 0 && reader.Node != localNode && hasReplica(info.Cluster, localNode) {
		// How soon to try depends on why the consumer isn't local.
		switchDelay := localFeedDelay
		switch {
		case preferredNode == localNode: // it landed on another node by chance, so try soon
		case picker.hasConfirmedLoss: // a replica has lost a record, so allow time for a repair
			switchDelay = localFeedRepairDelay
		default: // an earlier attempt failed
			switchDelay = localFeedRetryDelay
		}
		localOpener.Go(func() {
			picker.localReader = v.openLocal(ctx, localNode, switchDelay)
			if picker.localReader != nil {
				stop(errRemoteConsumer)
			}
		})
	}

	return reader.Node, v.consume(ctx, activeFeed{
		reader: reader, stop: stop, localNode: localNode, incompleteReplicas: incompleteReplicas,
		isLossOnlySuspected: !picker.hasConfirmedLoss,
	}, usersHandle, info, reqTimeout)
}

// checkIdentity checks that the stream has not been recreated, by comparing created with the creation time that the View
// knows. If they differ, earlier revisions are meaningless: it discards the View's data and lease, and returns errUntrusted.
func (v *View) checkIdentity(created time.Time) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	knownCreated := v.data.created
	if knownCreated.IsZero() || knownCreated.Equal(created) {
		return nil
	}

	v.dropLease("the stream was made again")

	// Also forget what was learned from the old stream about lost records and barrier times.
	v.lossDetector.rollback = nil
	v.dater = barrierDater{}
	v.data = viewData{Table: access.NewTable(v.cfg.Keep)}
	clear(v.accessCache)
	return fmt.Errorf("%w: stream %s was made again at %s", errUntrusted, usersStream, created.Format(time.RFC3339Nano))
}

// consume fills the View, an in-memory copy of the access records, from feed's consumer of the users stream. It runs
// until an error occurs or ctx is canceled, in two phases:
//   - Loading: it reads all existing records into a new table, checks that none is missing, and installs the table in
//     the View. If records are missing, it normally fails, so that the caller tries another replica.
//   - Following: it applies each new record as it arrives.
//
// infoBeforeLoad is the stream's state before the consumer was opened. minLoadTimeout is the least time to wait for a
// record while loading.
func (v *View) consume(ctx context.Context, feed activeFeed, usersHandle jetstream.Stream, infoBeforeLoad *jetstream.StreamInfo, minLoadTimeout time.Duration) error {
	data := viewData{Table: access.NewTable(v.cfg.Keep), created: infoBeforeLoad.Created}

	// reader.Silence is how long the reader waits for a record before it fails. Shorten that while loading.
	normalIdleTimeout := feed.reader.Silence
	feed.reader.Silence = loadIdleTimeout

	// Give up even sooner on the local replica, or in a short-lived process (Brief). The server may stop at a corrupt
	// record that another node still has.
	if feed.reader.Node == feed.localNode || v.cfg.Brief {
		feed.reader.Silence = urgentRequestTimeout
	}

	// The caller raises minLoadTimeout after each failure, so that the load can finish even on a busy cluster.
	feed.reader.Silence = max(feed.reader.Silence, minLoadTimeout)

	loaded := uint64(0)
	v.updateProgress(0, feed.reader.Pending)
	loading := true
	isCatchingUp := false      // the replica lacks records, but may only be lagging
	behindSince := time.Time{} // when the replica was first found to be behind

	missingRecordsError := func() error {
		if data.lacksKnownRevision() {
			return fmt.Errorf("%s: %w", feed.reader.Node, errConfirmedLoss)
		}
		return fmt.Errorf("%s: %w", feed.reader.Node, errRecordsLost)
	}

	// tryFinishLoad is called whenever the load has read all that the replica has. It has three outcomes:
	//   - The data are good. It installs them, sets loading to false and returns nil.
	//   - The replica is behind, but may catch up. It leaves loading true and returns nil.
	//   - The replica is unusable. It returns an error.
	tryFinishLoad := func() error {
		// Look for lost records. The evidence is the View's previous data, the saved checkpoint, and the stream's key
		// count.
		data.findRegressions(&v.data) // only this goroutine changes v.data, so no lock is needed
		v.mu.RLock()
		data.applyCheckpoint(v.lossDetector.Checkpoint)
		v.mu.RUnlock()
		hasLostRecords := data.confirmLoss(infoBeforeLoad.State, func() (jetstream.StreamState, error) {
			reqCtx, cancel := context.WithTimeout(ctx, stream.APITimeout)
			defer cancel()
			info, err := countKeys(reqCtx, usersHandle)
			if err != nil {
				return jetstream.StreamState{}, err
			}
			return info.State, nil
		})
		// A replica that hasn't reached the stream's last sequence has probably just rejoined. Treating it as corrupt
		// would keep this process on another node for minutes, and make it depend on two nodes.
		isCatchingUp = hasLostRecords && feed.incompleteReplicas == 0 && data.lastSeq < infoBeforeLoad.State.LastSeq

		// Records are really lost. Fail if another replica is worth trying. If none is, go on without those records:
		// mark their keys as unreadable, which denies the access that depends on them. Also fail if that can't be done.
		if hasLostRecords && !isCatchingUp {
			anotherMayBeComplete := feed.incompleteReplicas < stream.Replicas || // not all replicas have been ruled out
				(feed.isLossOnlySuspected && data.lacksKnownRevision()) // this loss is certain, but the others were only suspected
			if anotherMayBeComplete || !data.denyMissingKeys(ctx, v.cfg.Conn) {
				return missingRecordsError()
			}
		}

		// The data must also include the newest record that this process remembers, unless all replicas have been ruled
		// out.
		shouldAwaitRememberedRecord := feed.incompleteReplicas < stream.Replicas && data.lacksRecordAt(v.PersistedState().Record)

		// Install the data if nothing stands in the way. installData returns false if they are older than the View's
		// current data.
		loading = isCatchingUp || shouldAwaitRememberedRecord || !v.installData(data, feed)
		if !loading {
			feed.reader.Silence = normalIdleTimeout // watchFeed notices a stalled consumer before this timeout
			return nil
		}

		// The replica is behind. Give it loadIdleTimeout to catch up.
		if behindSince.IsZero() {
			behindSince = v.cfg.Now()
			feed.reader.Silence = loadIdleTimeout
		}
		switch {
		case v.cfg.Now().Sub(behindSince) <= loadIdleTimeout:
			return nil
		case shouldAwaitRememberedRecord:
			return missingRecordsError()
		}
		return errReplicaBehind
	}

	// With nothing to read, the loop below wouldn't get to finish the load.
	if feed.reader.Pending == 0 {
		_ = tryFinishLoad() // a replica that is behind gets more time in the loop below
	}

	prefix := stream.Subject(stream.Users, "")
	for m, err := range feed.reader.Messages(ctx) {
		switch {
		case errors.Is(err, stream.ErrForeign):
			return fmt.Errorf("%w: stream %s: %w", errUntrusted, usersStream, err)
		case isCatchingUp && errors.Is(err, nats.ErrTimeout): // no more records arrive, so the replica was not just catching up
			return missingRecordsError()
		case err != nil:
			return fmt.Errorf("stream %s: %w", usersStream, err)
		}

		r := m.Record(prefix)

		// Phase 1: loading.
		if loading {
			if err := v.loadRecord(&data, r); err != nil {
				return err
			}
			loaded++
			v.updateProgress(loaded, m.Pending)
			if m.Pending == 0 {
				if err := tryFinishLoad(); err != nil {
					return err
				}
			}
			continue
		}

		// Phase 2: following.
		if err := v.applyRecord(r, m.Header.Get(WriterHeader)); err != nil {
			return err
		}
		if v.data.staleAfterAcceptedLoss { // an operator has accepted a data loss, so the table must be reloaded
			return errLossAccepted
		}
		v.refreshStreamLevel(ctx)
	}
	return context.Cause(ctx)
}
