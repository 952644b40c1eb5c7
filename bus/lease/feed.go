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
	rebuildPause = 200 * time.Millisecond
	// mostPause is the longest pause before a reload. Without the pause many Views
	// could keep an overloaded cluster overloaded. Detection, pause and reload
	// together still fit into a lease.
	mostPause = 2 * time.Second
	// hurried is the timeout of a request while a lease is running out. Nobody
	// answers a request that was sent during an election. An election may take 9 s of
	// the lease's 10 s, so no time is left for a longer wait.
	hurried = 700 * time.Millisecond
	// withheld is the time after which a feed that does not deliver a stored barrier
	// of ours is unreliable. For leases under 4 s it is half of the lease.
	withheld = 2 * time.Second
	// withheldRemote is that time for a feed from another node that has been silent for long.
	// That node has probably died, and its election has used up most of the lease.
	withheldRemote = 400 * time.Millisecond
)

// Run feeds the View and renews its lease until ctx ends. Then it releases the lease.
// It never returns earlier.
func (v *View) Run(ctx context.Context) {
	var done sync.WaitGroup
	done.Go(func() { v.follow(ctx) })
	done.Go(func() { v.keepLease(ctx) })
	done.Wait()
}

// follow keeps the data current. Each attempt loads the whole stream into new data.
func (v *View) follow(ctx context.Context) {
	pause := rebuildPause
	var lost time.Time // time at which the last working feed ended
	var p placement
	defer func() {
		if r := p.takeLocal(); r != nil {
			r.Close()
		}
	}()
	for next := hurried; ctx.Err() == nil; {
		hurry := v.cfg.Now().Sub(lost) < v.cfg.Lease
		patience := hurried
		if !hurry { // at a start there may be no leader yet, so the timeout grows only after a failure
			patience, next = next, min(2*next, stream.APITimeout)
		}
		node, err := v.feed(ctx, patience, hurry, &p)
		if ctx.Err() != nil {
			return
		}
		v.mu.Lock()
		lacking, atOnce := len(p.lacking), v.live && node != v.following.server && (errors.Is(err, errAway) || errors.Is(err, errWithheld))
		if node != "" {
			p.ended(node, v.following.server, v.live, v.live && v.following.proven, err)
		}
		if v.live { // the feed worked until now
			pause, lost, next = rebuildPause, v.cfg.Now(), hurried
		}
		v.live = false
		v.progress.loaded, v.progress.total = 0, 0
		if errors.Is(err, errUntrusted) {
			v.drop(err.Error())
			v.progress.futile, v.progress.until = true, time.Time{}
		}
		if errors.Is(err, errLost) {
			v.fault = err.Error()
		}
		v.wake()
		v.mu.Unlock()
		if errors.Is(err, errAway) {
			v.log.Info("feed moves to the own node", "stream", followed, "from", node)
		} else {
			v.log.Warn("feed lost; reloading", "stream", followed, "err", err)
		}
		if atOnce {
			continue
		}
		select {
		case <-ctx.Done():
		case <-time.After(pause/2 + mrand.N(pause)): // a random pause, so that not all Views reload at once
		}
		if (node != "" || !hurry) && len(p.lacking) == lacking { // a repeated request costs the cluster little, a repeated load much
			pause = min(2*pause, mostPause)
		}
	}
}

// errUntrusted marks a feed whose earlier records may be wrong too, so the lease ends
// at once. A lost message is a smaller fault: the records before it came without a
// gap, so their barriers remain valid proofs, and the View applies no record after
// the gap.
var errUntrusted = errors.New("untrusted")

// following is a working feed. View.mu guards it.
type following struct {
	tail      *stream.Reader
	stop      context.CancelCauseFunc
	server    string    // the node to which this process was connected when the feed began
	heard     time.Time // time of the last record
	holes     int       // see placement.holes
	suspected bool      // no hole has a proof
	proven    bool      // it has delivered a barrier of ours
}

// feedHeartbeat is the interval of heartbeats. It is long, because the barriers that
// arrive each second already show that a feed works.
const feedHeartbeat = 20 * time.Second

// loadSilence is the timeout for messages while data are loaded.
const loadSilence = 1500 * time.Millisecond

var (
	errWithheld = errors.New("the consumer does not deliver a stored barrier")
	errBehind   = errors.New("the replica is older than the data of this process")
	errMoved    = errors.New("this process has connected to another node")
	errLost     = errors.New("the replica has lost records: unibusctl cluster check --deep")
	// errOutdated is errLost with a proof. Without a leader, a replica that is only behind looks lost too.
	errOutdated = fmt.Errorf("%w", errLost)
	errUnread   = errors.New("no node can read the record")
	errAway     = errors.New("the consumer is not on the node that this process is connected to")
	errAccepted = errors.New("an operator has accepted a loss, so only what the servers have counts")
)

// watchFeed ends an unreliable feed. If a server can no longer read its disk, its
// consumers send heartbeats but no records. The caller holds mu.
func (v *View) watchFeed(now time.Time, server string) {
	f := &v.following
	if !v.live || f.stop == nil {
		return
	}
	var why error
	switch {
	case v.withholds(now):
		why = errWithheld
	case server != "" && f.server != server:
		why = errMoved
	default:
		return
	}
	f.stop(why)
	f.stop = nil
}

// withholds reports whether the feed does not deliver one of our barriers, although
// JetStream has stored it. The oldest such barrier counts, because a new one comes
// every second. A feed that still delivers records is only late, as long as the lease
// allows it. So is a feed that this process reads too slowly. The caller holds mu.
func (v *View) withholds(now time.Time) bool {
	stored, f, patience := v.barriers.stored, &v.following, withheld
	if v.cfg.Lease != 0 {
		patience = min(withheld, v.cfg.Lease/2)
	}
	if len(stored) == 0 || f.tail.Waiting() > 0 {
		return false
	}
	if f.remoteSilent(now) {
		patience = min(patience, withheldRemote)
	}
	late := now.Sub(stored[0].at)
	return late > patience && (now.Sub(f.heard) > patience || late > Longest/2)
}

// remoteSilent reports whether the feed is on another node, and has missed two renewals.
func (f *following) remoteSilent(now time.Time) bool {
	return f.tail != nil && f.tail.Node != f.server && now.Sub(f.heard) > 3*renewEvery
}

// feed follows the stream until an error occurs. patience is the timeout of its requests, and
// hurry reports whether a lease is running out. node is the one whose replica it has read; "":
// it got no consumer.
func (v *View) feed(ctx context.Context, patience time.Duration, hurry bool, p *placement) (node string, err error) {
	tail := p.takeLocal()
	defer func() {
		if tail != nil {
			tail.Close()
		}
	}()
	actx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	if v.opened == nil { // a request less while the lease is running out
		if v.opened, err = stream.Find(actx, v.js, followed); errors.Is(err, jetstream.ErrStreamNotFound) {
			v.setFault(faultAbsent)
		}
		if err != nil {
			return "", fmt.Errorf("stream %s: %w", followed, err)
		}
	}
	s := v.opened
	// The barriers are counted before the load: see data.lacks.
	info, err := countKeys(actx, s)
	if errors.Is(err, jetstream.ErrStreamNotFound) { // Find proves it at the next attempt
		v.opened = nil
	}
	if err != nil {
		return "", fmt.Errorf("stream %s: %w", followed, err)
	}
	level, err := stream.LevelOf(info.Config)
	if err == nil {
		err = stream.Check(info.Config)
	}
	if err != nil {
		return "", fmt.Errorf("%w: %w", errUntrusted, err)
	}
	v.setMark(level)
	if err := v.checkIdentity(info.Created); err != nil {
		return "", err
	}
	own := v.cfg.Conn.ConnectedServerName()
	near, holes := p.node(info.Cluster, own, v.cfg.Brief), p.holes(info.Cluster)
	if tail == nil {
		timeout := patience + time.Duration(info.State.NumSubjects)*openPerKey //nolint:gosec // a count of keys
		if !hurry && near != "" {                                              // the right node is worth more time than a leader that does not answer
			timeout += stream.APITimeout
		}
		v.mu.Lock()
		if v.progress.until.IsZero() { // only once: a leader without a quorum answers too
			v.progress.extend(timeout - patience + stream.APITimeout)
		}
		v.mu.Unlock()
		octx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		if tail, err = stream.Open(octx, v.cfg.Conn, followed, near, feedConsumer()); err != nil {
			return "", fmt.Errorf("stream %s: %w", followed, err)
		}
	}
	var moving sync.WaitGroup
	defer moving.Wait()
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	if v.cfg.Lease != 0 && tail.Node != own && hasReplica(info.Cluster, own) {
		wait := placeSoon
		switch {
		case near == own:
		case p.outdated:
			wait = placeRepaired
		default:
			wait = placeAgain
		}
		moving.Go(func() {
			if p.local = v.openLocal(ctx, own, wait); p.local != nil {
				stop(errAway)
			}
		})
	}
	return tail.Node, v.consume(ctx, following{tail: tail, stop: stop, server: own, holes: holes, suspected: !p.outdated}, s, info, patience)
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
	v.drop("the stream was made again")
	v.seen.lost = nil
	v.data = data{Table: access.NewTable(v.cfg.Keep)}
	clear(v.access)
	return fmt.Errorf("%w: stream %s was made again at %s", errUntrusted, followed, created.Format(time.RFC3339Nano))
}

func (v *View) consume(ctx context.Context, f following, s jetstream.Stream, before *jetstream.StreamInfo, timeout time.Duration) error {
	d := data{Table: access.NewTable(v.cfg.Keep), created: before.Created}
	patience := f.tail.Silence
	f.tail.Silence = loadSilence
	if f.tail.Node == f.server || v.cfg.Brief { // the server may stop at a damaged record that another node still has
		f.tail.Silence = hurried
	}
	f.tail.Silence = max(f.tail.Silence, timeout) // it grows with each failure, or a busy cluster would never be loaded
	loaded := uint64(0)
	v.noteProgress(0, f.tail.Pending)
	loading, catchesUp, behind := true, false, time.Time{}
	lacks := func() error {
		if d.outdated() {
			return fmt.Errorf("%s: %w", f.tail.Node, errOutdated)
		}
		return fmt.Errorf("%s: %w", f.tail.Node, errLost)
	}
	ready := func() error {
		d.noteRegressions(&v.data) // only this goroutine changes them
		v.mu.RLock()
		d.noteCheckpoint(v.seen.Checkpoint)
		v.mu.RUnlock()
		// If no replica is complete, a missing record denies its own key, and install decides the rest.
		lost := d.lost(before.State, func() (jetstream.StreamState, error) {
			actx, cancel := context.WithTimeout(ctx, stream.APITimeout)
			defer cancel()
			info, err := countKeys(actx, s)
			if err != nil {
				return jetstream.StreamState{}, err
			}
			return info.State, nil
		})
		// A replica that has just returned lacks what it has yet to catch up with. To blame it
		// would leave this process on another node for minutes, and so depend on two.
		catchesUp = lost && f.holes == 0 && d.lastSeq < before.State.LastSeq
		if lost && !catchesUp && (f.holes < stream.Replicas || f.suspected && d.outdated() || !d.deny(ctx, v.cfg.Conn)) {
			return lacks()
		}
		forgotten := f.holes < stream.Replicas && d.forgets(v.Memory().Record) // else no replica has the record
		if loading = catchesUp || forgotten || !v.install(d, f); !loading {
			f.tail.Silence = patience // watchFeed notices a fault earlier
			return nil
		}
		if behind.IsZero() {
			behind, f.tail.Silence = v.cfg.Now(), loadSilence
		}
		switch {
		case v.cfg.Now().Sub(behind) <= loadSilence:
			return nil
		case forgotten:
			return lacks()
		}
		return errBehind
	}
	if f.tail.Pending == 0 {
		_ = ready() // errBehind needs more time
	}
	prefix := stream.Subject(stream.Users, "")
	for m, err := range f.tail.Messages(ctx) {
		switch {
		case errors.Is(err, stream.ErrForeign):
			return fmt.Errorf("%w: stream %s: %w", errUntrusted, followed, err)
		case catchesUp && errors.Is(err, nats.ErrTimeout): // nothing more comes, so it was not late
			return lacks()
		case err != nil:
			return fmt.Errorf("stream %s: %w", followed, err)
		}
		r := m.Record(prefix)
		if loading {
			if err := v.load(&d, r); err != nil {
				return err
			}
			loaded++
			v.noteProgress(loaded, m.Pending)
			if m.Pending == 0 {
				if err := ready(); err != nil {
					return err
				}
			}
			continue
		}
		if err := v.apply(r, m.Header.Get(WriterHeader)); err != nil {
			return err
		}
		if v.data.superseded {
			return errAccepted
		}
		v.readMark(ctx)
	}
	return context.Cause(ctx)
}

// countKeys returns the state of the stream, with a list of its barriers.
func countKeys(ctx context.Context, s jetstream.Stream) (*jetstream.StreamInfo, error) {
	return s.Info(ctx, jetstream.WithSubjectFilter(stream.Subject(stream.Users, stream.BarrierPrefix+">")))
}

// lost is lacks, and asks a second time before it blames the replica. The leader counts the keys
// a moment before it lists the barriers, and a barrier that expires in between looks like a
// record that is lost.
func (d *data) lost(before jetstream.StreamState, again func() (jetstream.StreamState, error)) bool {
	if !d.lacks(before) || d.outdated() {
		return d.lacks(before)
	}
	now, err := again()
	return err != nil || d.lacks(now)
}

// lacks reports whether the replica has lost records of these newly loaded data.
//
// The stream may have had more records before the load than were loaded. The server
// counts keys in memory, but does not deliver a record that is damaged on its disk. A
// record's key never disappears. Barriers do not count: a server that was killed brings
// back old ones that had made room for newer ones, and never lets them expire again.
// The state must list the barriers of the stream.
//
// If only the newest record of a key is lost, an older one takes its place, such as the
// one from before a revoke. No count shows that: see outdated.
func (d *data) lacks(before jetstream.StreamState) bool {
	return uint64(d.Len()+len(before.Subjects)) < before.NumSubjects || d.outdated() //nolint:gosec // not negative
}

// deny marks the keys that the stream's leader counts and nobody delivers. It reports
// whether the leader has named them.
func (d *data) deny(ctx context.Context, nc *nats.Conn) bool {
	ctx, cancel := context.WithTimeout(ctx, stream.APITimeout)
	defer cancel()
	subjects, err := stream.Subjects(ctx, nc, followed, stream.Subject(stream.Users, ">"))
	if err != nil {
		return false
	}
	for _, subject := range subjects {
		key := strings.TrimPrefix(subject, stream.Subject(stream.Users, ""))
		if !d.Has(key) && !strings.HasPrefix(key, stream.BarrierPrefix) {
			d.Deny(key, errUnread)
		}
	}
	return true
}

// note stores how far the stream has been read.
func (d *data) note(r stream.Record) { d.lastSeq, d.lastTime = r.Revision, r.At }

func (v *View) load(d *data, r stream.Record) error {
	d.note(r)
	if !strings.HasPrefix(r.Key, stream.BarrierPrefix) {
		d.Put(r)
		return nil
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if r.Key == setbackKey {
		v.readSetback(d, r)
		return nil
	}
	b, err := v.sawHolders(r, true)
	d.noteSum(b)
	if v.cfg.Now().Sub(r.At) > Longest+stream.ClockTolerance {
		return nil // a service without a lease may be of a later level
	}
	return err
}

// install replaces the data by newly loaded ones. It acknowledges all records
// that are newer than before, because a writer may wait for them.
//
// It returns false if the replica is older than the View's data and the lease still
// runs. The lease was proven for newer data, so the View keeps the old ones. Without
// a lease the replica may be right, since records expire.
func (v *View) install(d data, f following) bool {
	v.mu.Lock()
	if d.lastSeq < v.data.lastSeq {
		if _, held := v.leaseLocked(); held {
			v.mu.Unlock()
			return false
		}
		v.barriers.proven = time.Time{}
		clear(v.barriers.open) // these tokens are older than these data
	}
	if d.outdated() { // before anybody can decide on the older record
		v.loseRecords(&d)
	}
	f.heard = v.cfg.Now()
	v.progress.loaded, v.progress.total = 0, 0
	v.following, v.barriers.stored = f, nil
	var changes []access.Change
	if !v.data.created.IsZero() { // nobody waits for a boot without an earlier barrier
		changes = d.Since(v.data.Table)
	}
	v.data, v.live = d, true
	v.seen.remember(&v.data)
	v.seen.saw(Place{d.created, d.lastSeq, d.lastTime, v.cfg.Node, ""})
	clear(v.access)
	if v.fault == faultLoading || v.fault == faultAbsent {
		v.fault = "no barrier yet"
	}
	acks := v.holds.pendingFor(changes, d.created, "")
	v.wake()
	v.barriers.look()
	v.mu.Unlock()
	for _, b := range v.State().Broken() {
		unreadable(v.log, b.Key, b.Revision, b.Err)
	}
	v.changed(acks)
	return true
}

// apply adds one new record to the current data. writer is the instance that has
// written it; "": unknown.
func (v *View) apply(r stream.Record, writer string) error {
	v.mu.Lock()
	v.data.note(r)
	v.seen.saw(Place{v.data.created, r.Revision, r.At, v.cfg.Node, ""})
	v.following.heard = v.cfg.Now()
	if r.Key == setbackKey {
		v.readSetback(&v.data, r)
		v.data.superseded = v.data.setback.Accepted && v.data.setback.revision == r.Revision
		v.wake()
		v.mu.Unlock()
		return nil
	}
	if strings.HasPrefix(r.Key, stream.BarrierPrefix) {
		moved, err := v.sawBarrier(r)
		if moved {
			v.wake()
		}
		v.mu.Unlock()
		return err
	}
	v.progress.extend(recordTimeout)
	v.data.Table = v.data.Clone() // others may read the present one
	v.data.Put(r)
	v.seen.remember(&v.data)
	c := access.ChangeOf(r.Key, r.Revision)
	now := v.data.At(v.cfg.Now(), v.levels.proven)
	for _, u := range now.Affected(c) {
		delete(v.access, u)
	}
	acks := v.holds.pendingFor([]access.Change{c}, v.data.created, writer)
	v.wake()
	v.mu.Unlock()
	if err := now.Unreadable(r.Key); err != nil {
		unreadable(v.log, r.Key, r.Revision, err)
	}
	v.changed(acks)
	return nil
}

// unreadable logs an undecodable record, which needs an operator.
func unreadable(log *slog.Logger, key string, revision uint64, err error) {
	log.Error("record cannot be decoded; its key is denied", "bucket", stream.Users, "key", key, "revision", revision, "err", err)
}
