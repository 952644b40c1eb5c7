package change

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/stream"
)

// turnPatience is the longest time for which a change waits for earlier ones under
// the same filter.
const turnPatience = time.Second

// Attempt is a change on its way. While it decides, its caller is held: see Caller. Only one
// goroutine may use it.
type Attempt struct {
	*hub
	caller Caller
	onWait func(lease.Holder, time.Duration)
	hold   func() // ends the hold of the caller; nil between the decisions
	turn   func() // ends the turn of this Attempt; nil without one
}

// Begin starts an Attempt on records that no View follows. key excludes other attempts of
// this process. Call End when it can have no further effect.
func (s *Store) Begin(ctx context.Context, key string) (a *Attempt, err error) {
	done, err := s.hub.exclusively(ctx, key)
	if err != nil {
		return nil, err
	}
	if err := s.hub.current(ctx); err != nil {
		done()
		return nil, err
	}
	a = s.begin()
	a.turn = done
	return a, nil
}

func (s *Store) begin() *Attempt {
	a := &Attempt{hub: s.hub, caller: s.caller, onWait: s.onWait}
	a.resume()
	return a
}

// Caller returns the caller on whose behalf the Attempt decides.
func (a *Attempt) Caller() Caller { return a.caller }

// resume marks a decision as in flight.
func (a *Attempt) resume() {
	if a.hold == nil {
		a.hold = a.view.Hold(a.caller.Key)
	}
}

// pause marks that the last decision has had its effect.
func (a *Attempt) pause() {
	if a.hold != nil {
		a.hold()
		a.hold = nil
	}
}

// End releases the caller, and lets the next Attempt begin.
func (a *Attempt) End() {
	a.pause()
	a.leaveTurn()
}

// awaitTurn makes the writers of this process under one filter take turns. A turn
// lasts from the check until the View shows the written record. Without turns all but
// one of many simultaneous writers would lose the compare-and-set, and some of them
// every time. Turns decide nothing: the compare-and-set still protects against
// writers elsewhere, and a stuck writer delays the others only briefly, which matters
// most for a revoke. An Attempt has one turn at a time.
func (a *Attempt) awaitTurn(ctx context.Context, filter string) {
	a.leaveTurn()
	if a.hold != nil { // no decision is in flight while we wait
		a.pause()
		defer a.resume()
	}
	wait, cancel := context.WithTimeout(ctx, turnPatience)
	defer cancel()
	if turn, err := a.exclusively(wait, filter); err == nil {
		a.turn = turn
	}
}

func (a *Attempt) leaveTurn() {
	if a.turn != nil {
		a.turn()
		a.turn = nil
	}
}

// expectation is the condition of a compare-and-set.
type expectation struct {
	revision uint64 // newest revision of the key; 0: the key was never written
	filter   string // if not empty, revision is the newest one under this subject filter
	follows  string // if not empty, the stream accepts only one write that says so
}

// anyUser matches every user record, and no other key, because all others have more
// tokens. A write that expects the newest sequence under this filter is atomic over
// all user records. So two admins cannot each remove the other and leave the cluster
// without one.
//
// Every write of a user record uses this filter. nats-server compares the expectation
// with stored records, and keeps simultaneous writes apart only if they expect the
// same filter. Otherwise a write with another filter could overwrite a revoke, and so
// undo it.
const anyUser = "$KV." + stream.Users + ".*"

// users returns the records for a change of a user, and the condition for its write: no
// user record has changed since.
func (a *Attempt) users(ctx context.Context) (access.State, expectation) {
	a.awaitTurn(ctx, anyUser)
	now := a.State()
	return now, expectation{revision: now.NewestUser(), filter: anyUser}
}

// memberships returns the records for a change of a membership, and the condition for its
// write: no membership record of the user, readable or not, has changed since. Otherwise
// two rooms could add a user at the same moment and exceed the limit, and the user could no
// longer connect. Every write of a membership uses it, for the reason at anyUser.
//
// nats-server would look through the members of all rooms for the newest record of a user.
// So from level 7 on each write names the record that it follows, as the id of its message,
// and the stream refuses a second one with the same id for two minutes. That is longer than
// any View may lag that decides. The revision of the key itself also keeps apart those who
// were paused for longer.
func (a *Attempt) memberships(ctx context.Context, id bus.RoomID, k bus.UserKey) (access.State, expectation) {
	filter := stream.Subject(stream.Members, "*."+k.Hex())
	a.awaitTurn(ctx, filter)
	now := a.State()
	want := expectation{revision: now.NewestMembership(k), filter: filter}
	if now.Level < 7 {
		return now, want
	}
	want.follows = fmt.Sprintf("%.32s %d", k.Hex(), want.revision)
	if a.allFollow(now) {
		want.revision, want.filter = access.RevisionOf(now, access.MemberKey(id, k)), ""
	}
	return now, want
}

// allFollow reports whether no write can be under way any more that names nothing that it
// follows. Until then all need the same filter. Whoever wrote in an older level had a lease
// that was proven before the new one.
func (h *hub) allFollow(now access.State) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if now.Level >= 7 && h.follow.IsZero() {
		h.follow = now.Now.Add(lease.Longest + 2*stream.WriteTimeout)
	}
	return now.Level >= 7 && now.Now.After(h.follow)
}

// change writes one record of stream.Users and waits until no lease holder decides on
// the previous one. Before that it releases the holds on other users, whose decisions have
// had their effect.
func (a *Attempt) change(ctx context.Context, key string, record any, want expectation, others ...func()) (Result, error) {
	res := Result{started: a.now()}
	proof := a.proofs.Of(key)
	defer proof.End()
	rev, err := a.write(ctx, stream.Users, key, record, want)
	if err != nil {
		return Result{}, err
	}
	res.Revision = rev
	committed := a.now()
	if a.turn != nil { // the next change must see this one, or it would lose the compare-and-set
		seen, cancel := within(ctx)
		_ = a.view.WaitSeen(seen, rev) // the proof waits again, and longer
		cancel()
		a.leaveTurn()
	}
	// The decision has had its effect. A longer hold would delay our own
	// acknowledgement of the change. The next decision for this caller gets a new
	// hold.
	a.pause()
	defer a.resume()
	for _, release := range others {
		release()
	}
	res.Proven, err = proof.Wait(ctx, rev, committed, a.onWait)
	res.Elapsed = a.now().Sub(res.started)
	if u := new(lease.Unproven); errors.As(err, &u) {
		return res, &Unproven{res, u.Waiting}
	}
	return res, err
}

// Write makes one compare-and-set in a bucket that no View follows. revision is that of the
// previous record; 0: there was none. Otherwise it is like write.
func (a *Attempt) Write(ctx context.Context, bucket, key string, record any, revision uint64) (uint64, error) {
	return a.write(ctx, bucket, key, record, expectation{revision: revision})
}

// Put stores a value in a bucket that no View follows, whatever was there.
func (a *Attempt) Put(ctx context.Context, bucket, key string, value []byte) error {
	if err := a.caller.Allowed(a.view); err != nil {
		return err
	}
	m := nats.NewMsg(stream.Subject(bucket, key))
	m.Data = value
	ctx, cancel := within(ctx)
	defer cancel()
	_, err := a.js.PublishMsg(ctx, m, jetstream.WithExpectStream(stream.Name(bucket)), jetstream.WithRetryAttempts(0))
	return err
}

// Add stores a record as it was stored elsewhere, if its key was never written.
func (s *Store) Add(ctx context.Context, bucket string, r stream.Record) error {
	return add(ctx, s, bucket, r, expectation{})
}

func add(ctx context.Context, s *Store, bucket string, r stream.Record, want expectation) error {
	a := s.begin()
	defer a.End()
	m := nats.NewMsg(stream.Subject(bucket, r.Key))
	if m.Data = r.Value; r.Value == nil {
		m.Header.Set("KV-Operation", "DEL")
	}
	_, err := a.publish(ctx, bucket, r.Key, m, want)
	return err
}

// Fill takes space for further records of the caller in a bucket. The error is Forbidden if
// they may not fill it any further.
func (a *Attempt) Fill(bucket string, records, size int) error {
	return a.fill(a.caller.Key, bucket, false, records, size)
}

// write makes one compare-and-set. The error is Conflict if the record has changed
// meanwhile, and Forbidden if the caller may not fill the bucket any further. It is
// Unavailable without a quorum, or if the answer was lost; the record may then have
// been stored.
func (a *Attempt) write(ctx context.Context, bucket, key string, record any, want expectation) (uint64, error) {
	value, err := json.Marshal(record)
	if err != nil {
		return 0, bus.E(bus.Internal, "encode %s: %w", key, err)
	}
	if err := a.checkSharedBucket(bucket, record); err != nil {
		return 0, err
	}
	if err := a.fill(a.caller.Key, bucket, ends(before(a.State(), record), record), 1, len(value)); err != nil {
		return 0, err
	}
	m := nats.NewMsg(stream.Subject(bucket, key))
	m.Data = value
	return a.publish(ctx, bucket, key, m, want)
}

// publish is write for an encoded record.
func (a *Attempt) publish(ctx context.Context, bucket, key string, m *nats.Msg, want expectation) (uint64, error) {
	opts := []jetstream.PublishOpt{jetstream.WithExpectStream(stream.Name(bucket)), jetstream.WithRetryAttempts(0)}
	if want.filter == "" {
		opts = append(opts, jetstream.WithExpectLastSequencePerSubject(want.revision))
	} else {
		opts = append(opts, jetstream.WithExpectLastSequenceForSubject(want.revision, want.filter))
	}
	if want.follows != "" {
		opts = append(opts, jetstream.WithMsgID(want.follows))
	}
	m.Header.Set(lease.WriterHeader, a.view.Instance())
	if err := a.caller.Allowed(a.view); err != nil {
		return 0, err
	}
	wctx, cancel := within(ctx)
	defer cancel()
	ack, err := a.js.PublishMsg(wctx, m, opts...)
	if err == nil && !ack.Duplicate {
		return ack.Sequence, nil
	}
	if err == nil || stream.IsConflict(err) || stream.IsTaken(err) { // nobody repeats a write
		return 0, bus.E(bus.Conflict, "%s was changed by somebody else at the same moment", key)
	}
	var api *jetstream.APIError
	if errors.As(err, &api) {
		return 0, bus.E(bus.Unavailable, "the cluster refused the write of %s: %w", key, err)
	}
	return 0, bus.E(bus.Unavailable, "no quorum: the write of %s was not confirmed and may or may not have landed: %w", key, err).
		WithHint("repeat the command when unibusctl cluster status shows a quorum")
}

// within returns a context with the deadline for the part of a change before its commit.
func within(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, stream.WriteTimeout)
}

// current makes sure that the View contains every change that has returned, by the
// lease or else by a barrier.
func (h *hub) current(ctx context.Context) error {
	if _, held := h.view.Lease(); !held {
		if err := h.barrier(ctx); err != nil {
			return err
		}
	}
	h.allFollow(h.State()) // the wait begins with any change: a new team has its users first
	return nil
}

// barrier makes a barrier for a change, within its deadline.
func (h *hub) barrier(ctx context.Context) error {
	ctx, cancel := within(ctx)
	defer cancel()
	return h.view.Barrier(ctx)
}

// stamp returns the current time in the precision of records.
func (h *hub) stamp() time.Time { return h.now().UTC().Truncate(time.Millisecond) }

// requireLevel refuses what services of an earlier release would not understand. what begins the
// sentence, and ends with its verb.
func requireLevel(state access.State, level stream.Level, what string) error {
	if state.Level >= level {
		return nil
	}
	return bus.E(bus.Conflict, "%s a cluster of level %d, and this one has level %d", what, level, state.Level).WithHint("unibusctl cluster status")
}
