package pager

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/wire/lists"
	"unibus.internal/cli/unibusctl/internal/rooms/alerts"
	"unibus.internal/internal/tick"
)

const (
	// catchUpTimeout is how long a worker waits without receiving a message before it assumes that it has read the room's
	// backlog.
	catchUpTimeout = 3 * time.Second
	// ackTimeout limits the publishing of an acknowledgement.
	ackTimeout = 5 * time.Second
	// requestsInterval is how often a worker polls for access requests.
	requestsInterval = 3 * time.Second
	// lookupInterval is the shortest time between two lookups of one unknown sender.
	lookupInterval = 5 * time.Second
	// queueLength is how many messages, and how many deletions, may wait while a page is being sent.
	queueLength = 4096
)

// worker feeds the scheduler with the room's messages and publishes on its behalf, while this process is the active pager.
// Only the goroutine that calls run uses it.
type worker struct {
	*pager
	room      *client.Room
	scheduler *scheduler

	ownersByRoom      map[bus.RoomID][]bus.Handle // as last known
	lookedUpAt        map[bus.UserKey]time.Time
	publishedRequests map[string]bool // topics of the request messages that are published already
	handledPresses    map[verifiedPress]bool
	retryPressesAt    time.Time // zero: no press waits
}

// work runs while this process is the active pager. It pages for the alerts in the alert room until ctx is canceled. It
// starts reading at sequence number next, and at is the time of the message before that.
func (p *pager) work(ctx context.Context, room *client.Room, next uint64, at time.Time) error {
	// Record how far the cluster's clock is from the local one. Round(0) drops the monotonic reading.
	p.clockOffset.Store(int64(p.opts.Forwarder.Lease.ServerTime().Sub(p.Now().Round(0))))
	if _, err := p.refreshRoster(ctx); err != nil { // without the members, acknowledgements would be ignored
		return err
	}

	if room.IsState() { // only warn, because a pager that partly works is better than none
		p.WarnAlways("room %s is a state room, which keeps only the latest message per topic, "+
			"so alerts and acknowledgements can be overwritten. Use a durable room instead", room.ID())
	}

	w := &worker{
		pager: p, room: room, ownersByRoom: map[bus.RoomID][]bus.Handle{}, lookedUpAt: map[bus.UserKey]time.Time{},
		publishedRequests: map[string]bool{}, handledPresses: map[verifiedPress]bool{},
	}
	w.scheduler = newScheduler(p.Session, p.opts, p.api.Key(), w, p.channels)

	// Clear the problems left from an earlier turn as the active pager, and start reporting the status in the lease
	// record.
	for _, c := range []check{checkSubscription, checkAcknowledging} {
		p.status.set(c, nil)
	}
	p.status.setActive(p.opts.Forwarder.Lease.SetStalled)
	defer p.status.setActive(nil)
	p.hasHeldLease.Store(true)

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	return w.run(ctx, next, at)
}

// run is the main loop of the active pager, the one process that notifies people of a room's alerts. It first replays
// the room from the saved cursor, to rebuild the open alerts. next is the sequence number to start at, and at is the
// time of the message before it. Until ctx is canceled, it then waits for events, sends the pages that are due, and
// saves a new cursor.
func (w *worker) run(ctx context.Context, next uint64, at time.Time) error {
	endOfBacklog, _, err := w.room.Cursor(ctx, client.FromNow())
	if err != nil {
		return err
	}

	incoming := make(chan client.Message, queueLength)
	deletions := make(chan uint64, queueLength)
	requests := make(chan []bus.AccessRequestInfo)
	sub, err := w.subscribe(ctx, client.FromCursor(next, at), incoming, deletions)
	if err != nil {
		return err
	}
	defer sub.Unsubscribe()
	go w.pollRequests(ctx, requests)

	// Read the backlog before acting, because a later message may acknowledge an alert or already announce a request.
	for next < endOfBacklog {
		select {
		case m := <-incoming:
			next, at = w.apply(ctx, m)
		case <-time.After(catchUpTimeout): // the last messages may be deleted, or not meant for subscribers
			endOfBacklog = 0 // stop waiting for the backlog
		case <-ctx.Done():
			return ctx.Err()
		}
	}

	// Wait for an event, or until the scheduler has work to do.
	for wait := time.Duration(0); ; {
		select {
		case m := <-incoming:
			next, at = w.apply(ctx, m)
		case seq := <-deletions:
			w.scheduler.remove(seq)
		case current := <-requests:
			w.publishRequests(ctx, current)
		case <-w.buttonPressQueued:
			w.retryPressesAt = time.Time{} // handle the new button press at once
		case text := <-w.notes:
			w.publishAsync(ctx, client.OutgoingMessage{Topic: noteTopic, Data: []byte(text)})
		case <-time.After(wait):
		case <-ctx.Done():
		}

		// Apply the messages that are waiting now. Don't loop until the channel is empty, which a flood would prevent.
		for range len(incoming) {
			next, at = w.apply(ctx, <-incoming)
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}

		// Act on pressed buttons, and send what is due. runOnce returns 0 if it may have more to send right away.
		w.handlePresses(ctx)
		wait = w.scheduler.runOnce(ctx)
		if !w.retryPressesAt.IsZero() {
			wait = min(wait, time.Until(w.retryPressesAt))
		}

		// Save the cursor in the lease that elects the active pager, so that a standby can take over from there.
		// state.Cursor moves it back far enough to rebuild the open alerts.
		//
		// Don't save it just after the last alert has ended, while the notifications that say so are still unsent. The
		// cursor would move past that alert, and a standby would never update the phones.
		isAllSent := wait > 0 && !w.scheduler.hasUpdates
		if len(w.scheduler.open) > 0 || isAllSent {
			w.opts.Forwarder.Lease.Advance(w.scheduler.state.Cursor(next, at))
		}
	}
}

// subscribe sends the room's messages to incoming, starting at from, and the sequence numbers of deleted messages to
// deletions.
func (w *worker) subscribe(
	ctx context.Context, from client.StartPosition, incoming chan<- client.Message, deletions chan<- uint64,
) (*client.RoomSubscription, error) {
	return w.room.Subscribe(ctx, client.SubscribeOptions{
		From: from, OnStall: func(why error) { w.status.set(checkSubscription, why) },
		OnGap: func(g client.Gap) { w.WarnAlways("%v", g.Err()) },
		OnHidden: func(seq uint64) { // a message was deleted
			select {
			case deletions <- seq:
			default: // the queue is full, but dueAlertsExceptDeleted will find the deletion before the next repeated page
			}
		},
	}, func(m client.Message) {
		select {
		case incoming <- m:
		case <-ctx.Done():
		}
	})
}

// apply passes a message from the alert room to the scheduler, together with its sender's membership. It returns the
// cursor after the message: the next sequence number and the message's time.
func (w *worker) apply(ctx context.Context, m client.Message) (next uint64, at time.Time) {
	sender, isKnown := w.cachedRoster().member(m.Sender)

	// An unknown sender may have just joined, so reload the members, at most once per lookupInterval.
	if !isKnown && time.Since(w.lookedUpAt[m.Sender]) >= lookupInterval {
		w.lookedUpAt[m.Sender] = time.Now()
		sender, _ = w.currentRoster(ctx).member(m.Sender)
	}
	w.scheduler.apply(m, sender)
	return m.Next, m.Time
}

// handlePresses publishes the acknowledgements for new button presses. Those that fail are tried again later.
func (w *worker) handlePresses(ctx context.Context) {
	if time.Now().Before(w.retryPressesAt) {
		return
	}

	w.mu.Lock()
	presses := slices.Clone(w.presses)
	w.mu.Unlock()

	// Forget the presses whose buttons expired long ago.
	maps.DeleteFunc(w.handledPresses, func(p verifiedPress, _ bool) bool { return w.now().Sub(p.sentAt()) > 2*buttonLifetime })

	for _, press := range presses {
		if w.handledPresses[press] {
			continue
		}
		if err := w.acknowledge(ctx, press); err != nil {
			w.retryPressesAt = time.Now().Add(minRetryInterval)
			if ctx.Err() == nil {
				w.status.set(checkAcknowledging, fmt.Errorf("the acknowledgement of %s is not stored yet: %w", press.By, err))
			}
			return
		}
		w.handledPresses[press] = true
	}

	w.retryPressesAt = time.Time{}
	w.status.set(checkAcknowledging, nil)
}

// acknowledge publishes the acknowledgement for a button press, provided that the user who pressed it may still write in the
// room.
func (w *worker) acknowledge(ctx context.Context, press verifiedPress) error {
	targets := w.scheduler.selectPressed(press, w.now())
	if len(targets) == 0 { // the press covers no alert that is still unacknowledged
		return nil
	}

	members, err := w.refreshRoster(ctx)
	if err != nil {
		return err
	}
	if !slices.Contains(members.pageable(w.now()), press.By) {
		w.WarnAlways("ignored a button press from the phone of user %s, who may not write in room %s any more", press.By, w.opts.Room)
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, ackTimeout)
	defer cancel()
	state := &w.scheduler.state
	action := alerts.Action{Verb: alerts.Ack, By: string(press.By)}
	for _, m := range state.Messages(action, targets) {
		if _, err := w.room.PublishAsync(ctx, m).Wait(ctx); err != nil {
			return err
		}
	}

	// Apply the acknowledgement locally too, because the next page may be due before the messages come back from the
	// room.
	w.scheduler.applyEvents(state.Do(action, targets, w.now()))
	return nil
}

// pollRequests sends the access requests for the pager's rooms to out, every requestsInterval, until ctx is canceled.
func (p *pager) pollRequests(ctx context.Context, out chan<- []bus.AccessRequestInfo) {
	for {
		reqCtx, cancel := context.WithTimeout(ctx, requestTimeout)
		requests, err := p.api.AccessRequests(reqCtx, "")
		cancel()
		if err == nil { // after an error, just wait for the next poll
			select {
			case out <- requests:
			case <-ctx.Done():
			}
		}
		if tick.Pause(ctx, requestsInterval) != nil {
			return
		}
	}
}

// publishRequests publishes access requests in the alert room, so that they are paged like alerts. It publishes each
// message at most once, so as not to repeat one that is still in flight.
func (w *worker) publishRequests(ctx context.Context, requests []bus.AccessRequestInfo) {
	owners := func(id bus.RoomID) string {
		return joinHandles(w.scheduler.pageableOwners(ctx, id, w.cachedRoster()), ",")
	}
	for _, m := range w.scheduler.state.RequestMessages(requests, owners) {
		if !w.publishedRequests[m.Topic] {
			w.publishedRequests[m.Topic] = true
			w.publishAsync(ctx, m)
		}
	}
}

func (w *worker) currentRoster(ctx context.Context) roster {
	members, err := w.refreshRoster(ctx)
	if err != nil && ctx.Err() == nil {
		w.Infof("WARNING: cannot refresh the room's member list, so the pager is using the last known members: %v", err)
	}
	return members
}

// owners returns the usernames of a room's owners. If the request fails, it returns the last known owners.
func (w *worker) owners(ctx context.Context, id bus.RoomID) []bus.Handle {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	if members, err := w.api.Members(ctx, id, false /* include former members */); err == nil {
		w.ownersByRoom[id] = nil
		for _, m := range members {
			if m.Role == bus.Owner && m.UserStatus != bus.Revoked {
				w.ownersByRoom[id] = append(w.ownersByRoom[id], m.Handle)
			}
		}
	}
	return w.ownersByRoom[id]
}

// deleted returns the sequence numbers in seqs whose messages have been deleted. It checks them concurrently, and
// treats a failed check as not deleted.
func (w *worker) deleted(ctx context.Context, seqs []uint64) []uint64 {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	deletedSeqs := make([]uint64, len(seqs))
	var running sync.WaitGroup
	for i, seq := range seqs {
		running.Go(func() {
			if isDeleted, err := w.room.IsDeleted(ctx, seq); err == nil && isDeleted {
				deletedSeqs[i] = seq
			}
		})
	}
	running.Wait()

	return lists.Filter(deletedSeqs, func(seq uint64) bool { return seq > 0 })
}

func (w *worker) isStillActive(ctx context.Context) bool {
	w.opts.Forwarder.Lease.RenewIfStale(ctx)
	return ctx.Err() == nil
}

// publishAsync publishes m without waiting for the result. The attempt outlives ctx but ends after an hour. Otherwise a long
// outage would fill the room's queue of in-flight messages and block paging.
func (w *worker) publishAsync(ctx context.Context, m client.OutgoingMessage) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Hour)
	future := w.room.PublishAsync(ctx, m)
	go func() {
		defer cancel()
		<-future.Done()
	}()
}
