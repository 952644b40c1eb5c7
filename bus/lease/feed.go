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

// followStream consumes the users stream to keep the View up to date, until ctx is canceled. After each failure it
// reloads the whole stream into a new table, possibly from another replica.
func (v *View) followStream(ctx context.Context) {
	backoff := minReloadBackoff
	var lastWorkedAt time.Time // when the last working consumer stopped
	var picker replicaPicker
	defer func() {
		if r := picker.takeLocalReader(); r != nil {
			r.Close()
		}
	}()

	for nextTimeout := urgentRequestTimeout; ctx.Err() == nil; {
		// While the lease is running out, use short timeouts so that there is time to retry.
		isUrgent := v.cfg.Now().Sub(lastWorkedAt) < v.cfg.Lease
		reqTimeout := urgentRequestTimeout
		if !isUrgent { // at startup there may be no leader yet, so the timeout grows only after a failure
			reqTimeout = nextTimeout
			nextTimeout = min(2*nextTimeout, stream.APITimeout)
		}

		node, err := v.runFeed(ctx, reqTimeout, isUrgent, &picker)
		if ctx.Err() != nil {
			return
		}

		// The consumer has failed. Note which replica it read, and mark the View as not loaded (live). If it had been
		// working on another node, and was stopped to switch to the local one or because it stalled, retry at once.
		v.mu.Lock()
		incompleteBefore := len(picker.incomplete)
		wasRemote := v.live && node != v.feed.server
		retryNow := wasRemote && (errors.Is(err, errRemoteConsumer) || errors.Is(err, errFeedStalled))
		if node != "" {
			picker.recordFeedEnd(node, v.feed.server, v.live, v.live && v.feed.deliveredBarrier, err)
		}
		if v.live { // the consumer worked until now, so reset the backoff and the timeout
			backoff = minReloadBackoff
			lastWorkedAt = v.cfg.Now()
			nextTimeout = urgentRequestTimeout
		}
		v.live = false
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

		if retryNow {
			continue
		}
		select {
		case <-ctx.Done():
		case <-time.After(backoff/2 + mrand.N(backoff)): // a random pause, so that not all Views reload at once
		}

		// Back off further, with two exceptions. One is an urgent attempt that never got a consumer: retrying a request
		// is cheap for the cluster, but retrying a load is not. The other is an attempt that has just found a replica
		// to be incomplete.
		if (node != "" || !isUrgent) && len(picker.incomplete) == incompleteBefore {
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
	reader             *stream.Reader
	stop               context.CancelCauseFunc
	server             string    // the node to which this process was connected when the feed began
	lastRecordAt       time.Time // time of the last record
	incompleteReplicas int       // see replicaPicker.countIncomplete
	onlySuspected      bool      // the incomplete replicas are only suspected, not confirmed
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

// runFeed opens a consumer on the users stream, which holds the access records, and keeps the View's copy of them up to
// date until an error occurs. reqTimeout applies to its requests, and isUrgent is true while a lease is running out.
// picker chooses the replica to read. It returns the node whose replica it read, or "" if it got no consumer.
func (v *View) runFeed(ctx context.Context, reqTimeout time.Duration, isUrgent bool, picker *replicaPicker) (node string, err error) {
	reader := picker.takeLocalReader() // opened by the previous call, or nil
	defer func() {
		if reader != nil {
			reader.Close()
		}
	}()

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
	// Count the keys and barriers before the load, so that missing records can be detected: see viewData.lacksRecords.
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
	}
	if err != nil {
		return "", fmt.Errorf("%w: %w", errUntrusted, err)
	}
	v.setStreamLevel(level)
	if err := v.checkIdentity(info.Created); err != nil {
		return "", err
	}

	// Choose a replica and open a consumer on it.
	localNode := v.cfg.Conn.ConnectedServerName()
	preferredNode := picker.chooseNode(info.Cluster, localNode, v.cfg.Brief) // Brief marks a short-lived process, for which any node will do
	incompleteReplicas := picker.countIncomplete(info.Cluster)
	if reader == nil {
		timeout := reqTimeout + time.Duration(info.State.NumSubjects)*openTimePerKey
		if !isUrgent && preferredNode != "" { // getting the preferred node is worth a longer wait than an unresponsive leader is
			timeout += stream.APITimeout
		}
		v.mu.Lock()
		if v.progress.deadline.IsZero() { // extend the deadline for loading only once, because a leader without a quorum answers too and would prolong it forever
			v.progress.extend(timeout - reqTimeout + stream.APITimeout)
		}
		v.mu.Unlock()

		openCtx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		if reader, err = stream.Open(openCtx, v.cfg.Conn, usersStream, preferredNode, feedConsumer()); err != nil {
			return "", fmt.Errorf("stream %s: %w", usersStream, err)
		}
	}

	// If the consumer is on another node, keep trying to open a local one in the background. On success, stop this
	// feed, and the next call takes over the local consumer. A View without a lease doesn't bother.
	var localOpener sync.WaitGroup
	defer localOpener.Wait()
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	if v.cfg.Lease != 0 && reader.Node != localNode && hasReplica(info.Cluster, localNode) {
		wait := localFeedDelay
		switch {
		case preferredNode == localNode: // the consumer landed on another node by chance
		case picker.outdated: // a replica is known to have lost a record
			wait = localFeedRepairDelay
		default:
			wait = localFeedRetryDelay
		}
		localOpener.Go(func() {
			picker.localReader = v.openLocal(ctx, localNode, wait)
			if picker.localReader != nil {
				stop(errRemoteConsumer)
			}
		})
	}

	return reader.Node, v.consume(ctx, activeFeed{
		reader: reader, stop: stop, server: localNode, incompleteReplicas: incompleteReplicas,
		onlySuspected: !picker.outdated,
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

// consume reads the users stream from feed's consumer until an error occurs or ctx is canceled. It first loads all
// existing records into a new table, checks that none is missing, and installs the table in the View. It then applies
// each new record as it arrives. timeout is the shortest time to wait for a record during the load.
func (v *View) consume(ctx context.Context, feed activeFeed, usersHandle jetstream.Stream, infoBeforeLoad *jetstream.StreamInfo, timeout time.Duration) error {
	data := viewData{Table: access.NewTable(v.cfg.Keep), created: infoBeforeLoad.Created}

	// While loading, give up sooner on a consumer that sends nothing. Silence is the reader's idle timeout.
	idleTimeout := feed.reader.Silence
	feed.reader.Silence = loadIdleTimeout

	// Give up even sooner on the local replica, or in a short-lived process (Brief). The server may stop at a corrupt
	// record that another node still has.
	if feed.reader.Node == feed.server || v.cfg.Brief {
		feed.reader.Silence = urgentRequestTimeout
	}
	feed.reader.Silence = max(feed.reader.Silence, timeout) // timeout grows with each failure; otherwise the load might never finish on a busy cluster

	loaded := uint64(0)
	v.updateProgress(0, feed.reader.Pending)
	loading := true
	isCatchingUp := false
	behindSince := time.Time{}

	missingRecordsError := func() error {
		if data.isOutdated() {
			return fmt.Errorf("%s: %w", feed.reader.Node, errReplicaOutdated)
		}
		return fmt.Errorf("%s: %w", feed.reader.Node, errRecordsLost)
	}

	// tryFinishLoad is called whenever the consumer has no more pending records. If the data are complete, it installs
	// them and clears loading. If the replica is only behind, the load continues for a short while.
	tryFinishLoad := func() error {
		// Look for lost records, by comparing with the View's previous data and with the saved checkpoint.
		data.findRegressions(&v.data) // only this goroutine changes v.data, so no lock is needed
		v.mu.RLock()
		data.applyCheckpoint(v.lossDetector.Checkpoint)
		v.mu.RUnlock()
		// Confirm a suspected loss against the stream's current state.
		hasLostRecords := data.confirmLoss(infoBeforeLoad.State, func() (jetstream.StreamState, error) {
			reqCtx, cancel := context.WithTimeout(ctx, stream.APITimeout)
			defer cancel()
			info, err := countKeys(reqCtx, usersHandle)
			if err != nil {
				return jetstream.StreamState{}, err
			}
			return info.State, nil
		})
		// A replica that has just rejoined is still catching up. Treating it as corrupt would keep this process on
		// another node for minutes, and make it depend on two nodes.
		isCatchingUp = hasLostRecords && feed.incompleteReplicas == 0 && data.lastSeq < infoBeforeLoad.State.LastSeq

		// If another replica may have the lost records, fail so that it is tried. Otherwise deny access for the missing
		// keys and go on, and installData decides the rest.
		if hasLostRecords && !isCatchingUp {
			anotherMayBeComplete := feed.incompleteReplicas < stream.Replicas || (feed.onlySuspected && data.isOutdated())
			if anotherMayBeComplete || !data.denyMissingKeys(ctx, v.cfg.Conn) {
				return missingRecordsError()
			}
		}

		// Also require the newest record that this process has seen before, unless no replica has it.
		lacksRememberedRecord := feed.incompleteReplicas < stream.Replicas && data.lacksRecordAt(v.PersistedState().Record)
		loading = isCatchingUp || lacksRememberedRecord || !v.installData(data, feed)
		if !loading {
			feed.reader.Silence = idleTimeout // watchFeed notices a stalled consumer before this timeout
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
		case lacksRememberedRecord:
			return missingRecordsError()
		}
		return errReplicaBehind
	}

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
