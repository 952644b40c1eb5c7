package ui

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/cli/unibusctl/internal/rooms/alerts"
	"unibus.internal/cli/unibusctl/internal/rooms/messaging"
)

const (
	maxCachedMessages    = 500 // messages kept per room, at most
	maxCachedBytes       = 256 << 10
	maxTextBytes         = 16 << 10 // bytes of one message that the page shows; the command line shows all
	pageSize             = 60       // messages of a durable room in one request
	maxTrackedUnread     = 50_000   // unread messages whose position is tracked
	maxParallelRooms     = 6        // rooms that are subscribed at the same time
	roomSyncInterval     = 30 * time.Second
	roomRetryInterval    = 5 * time.Second // after a room could not be subscribed
	joinTimeout          = 5 * time.Second // for the subscription to a room that the user has just joined
	joinPollInterval     = 500 * time.Millisecond
	memberLookupInterval = 5 * time.Second  // for each unknown sender
	shortKeyLength       = 8                // characters of an nkey shown for an unknown user
	requestTimeout       = 12 * time.Second // enough for two nodes that time out and a third that answers
)

// Topics of the messages that the web UI publishes. The text of a topicFile message is the name of a file in the room.
const (
	topicText = "text"
	topicFile = "file"
)

// message is a room message in the JSON form that is sent to the browser.
type message struct {
	Index      uint64    `json:"n"`   // counts the messages received in the room; 0: this one is from the history
	Seq        uint64    `json:"seq"` // 0: the room is not durable
	At         time.Time `json:"at"`
	SenderKey  string    `json:"by"`   // nkey of the sender
	SenderName string    `json:"name"` // the sender's username, or the start of their nkey
	FromHook   bool      `json:"hook,omitempty"`
	FromNodes  bool      `json:"system,omitempty"`
	Mine       bool      `json:"mine"`
	Topic      string    `json:"topic"`
	Text       string    `json:"text"`
	Exact      string    `json:"exact,omitempty"`  // see displayText
	Binary     []byte    `json:"binary,omitempty"` // the payload, if it is short, isn't text, and can't be read from the room again
	Size       int       `json:"size"`             // bytes of the whole message
	Complete   bool      `json:"whole"`            // Text is the whole message
	Late       bool      `json:"late,omitempty"`   // it was stored while this process had no connection

	Alerts []alertGroup `json:"alerts,omitempty"` // alerts that the message reports
	Order  string       `json:"order,omitempty"`  // see protocol.OrderHeader

	sender  bus.UserKey
	headers [][2]string
}

// position returns the read position of a message: its sequence in a durable room, and
// otherwise its Index.
func (m message) position() uint64 { return cmp.Or(m.Seq, m.Index) }

func (m message) cachedBytes() int { return len(m.Text) + len(m.Exact) + len(m.Binary) }

// roomManager subscribes to all of the user's rooms, and caches their recent messages. It is safe for concurrent
// use.
type roomManager struct {
	server       *server
	syncNeeded   notifier // wakes run, which then calls syncRooms
	pendingAdded notifier // wakes processPending
	roomAdded    notifier // wakes replayOlderAlerts

	mu              sync.Mutex
	conn            *client.Conn // nil until the first connection
	status          client.Status
	statusChangedAt time.Time       // when the status last changed
	me              *bus.UserDetail // the current user; nil until the API has responded
	meErr           error           // error of the last request for me
	rooms           map[bus.RoomID]*room
	missed          map[bus.RoomID]string // why messages were missed most recently
	openErrs        map[bus.RoomID]error  // why a room is not in rooms
}

// room is the state of one subscribed room.
type room struct {
	*client.Room
	sub *client.RoomSubscription

	received        uint64        // number of messages received
	recent          []message     // the newest messages
	lastPage        []message     // the last page of stored messages read, shown if there is no quorum
	recentBytes     int           // bytes of text in recent
	unreadPositions []uint64      // positions of the unread messages
	untrackedUnread int           // number of older unread messages, whose positions are not tracked
	readCursor      uint64        // read position
	skipped         bus.Sequences // the numbers that restores had skipped at the time of the subscription
	deleted         []uint64      // sequence numbers of the messages deleted since the subscription
	undecryptable   []uint64      // likewise, of those that the subscription could not decrypt
	notification    *notification // the latest notification; nil: none since the subscription

	newestAt time.Time // when the newest message that a page may have shown was stored

	members    map[bus.UserKey]bus.MemberInfo // present and former members
	lookedUpAt map[bus.UserKey]time.Time      // last member lookup for each unknown sender
	lookupMu   sync.Mutex                     // guards lookedUpAt, and serialises lookups

	alertState alerts.State
	appliedSeq uint64           // alertState includes all messages up to this sequence number
	pending    []pendingMessage // messages not yet applied to alertState
	replay     *alertReplay     // nil once alertState includes the alerts from before the backlog
}

// unread returns the number of messages that the user has not seen.
func (r *room) unread() int { return r.untrackedUnread + len(r.unreadPositions) }

// withSenderLocked fills in the name of m's sender, or the start of their nkey. The caller must hold roomManager.mu.
func (r *room) withSenderLocked(m message) message {
	sender := r.members[m.sender]
	m.SenderName = cmp.Or(sender.DisplayName(), m.SenderKey[:shortKeyLength])
	m.FromHook = sender.Kind().IsHook()
	return m
}

// isCacheOverfull reports whether the oldest cached message must go. The newest one stays, however large it is.
func (r *room) isCacheOverfull() bool {
	isTooLarge := r.recentBytes > maxCachedBytes && len(r.recent) > 1
	return isTooLarge || len(r.recent) > maxCachedMessages
}

func newRoomManager(s *server) *roomManager {
	return &roomManager{
		server: s, status: client.Disconnected, rooms: map[bus.RoomID]*room{}, missed: map[bus.RoomID]string{},
		openErrs: map[bus.RoomID]error{},
	}
}

// run connects to NATS and stays subscribed to the user's rooms until ctx is canceled. It returns an error if the
// user's identity is permanently rejected.
func (rm *roomManager) run(ctx context.Context, cfg client.DialConfig) error {
	ctx, cancel := context.WithCancelCause(ctx)
	rm.setCallbacks(&cfg, cancel)

	var workers sync.WaitGroup
	defer workers.Wait()
	defer cancel(nil)
	workers.Go(func() { rm.processPending(ctx) })
	workers.Go(func() { rm.replayOlderAlerts(ctx) })
	workers.Go(func() {
		if err := rm.stayConnected(ctx, cfg); err != nil {
			cancel(err)
		}
	})

	tick := time.NewTicker(roomSyncInterval)
	defer tick.Stop()
	for {
		wake := rm.syncNeeded.changed()
		if rm.syncRooms(ctx) {
			cancel(bus.E(bus.Unauthenticated, "the NATS servers rejected your login").
				WithHint("ask an admin: unibusctl user show %s", rm.server.API.Key()))
		}

		var retry <-chan time.Time
		if rm.hasRoomsToRetry() {
			retry = time.After(roomRetryInterval)
		}
		select {
		case <-wake:
		case <-retry:
		case <-tick.C:
		case <-ctx.Done():
			if busErr, ok := errors.AsType[*bus.Error](context.Cause(ctx)); ok {
				return busErr
			}
			return nil
		}
	}
}

// setCallbacks makes the connection report its status, and changes to the user's rooms, to rm. It calls stop if the
// user is revoked.
func (rm *roomManager) setCallbacks(cfg *client.DialConfig, stop context.CancelCauseFunc) {
	cfg.OnStatus = func(s client.Status) {
		rm.mu.Lock()
		rm.status = s
		rm.statusChangedAt = rm.server.now()
		rm.mu.Unlock()
		rm.server.dataChanged.notify()
		rm.syncNeeded.notify()
		if s == client.Revoked {
			stop(messaging.RevokedError())
		}
	}
	cfg.OnRooms = func([]bus.RoomGrant) { rm.server.accessChanged.notify(); rm.syncNeeded.notify() }
	cfg.OnInvited = func(bus.RoomInvitation) { rm.syncNeeded.notify() }
	cfg.OnMissed = func(id bus.RoomID, reason error) {
		// A durable room's page marks undecryptable messages where they are missing.
		if grant, _ := rm.grantOf(id); bus.CodeOf(reason) == bus.Invalid && grant.Durable {
			return
		}
		rm.recordMissed(id, reason)
		if bus.CodeOf(reason) == bus.Conflict { // the room was restored from a backup
			rm.resubscribe(id)
		}
	}
}

// stayConnected connects to NATS, and keeps the connection in rm.conn until ctx is canceled.
func (rm *roomManager) stayConnected(ctx context.Context, cfg client.DialConfig) error {
	if !rm.waitUntilRoomsAreOpen(ctx) {
		return nil
	}

	conn, err := client.Dial(ctx, cfg)
	if err != nil {
		return err
	}
	defer conn.Close()

	rm.mu.Lock()
	rm.conn = conn
	rm.mu.Unlock()
	rm.syncNeeded.notify()

	<-ctx.Done()
	return nil
}

// hasRoomsToRetry reports whether subscribing to a room has failed with an error that may be temporary.
func (rm *roomManager) hasRoomsToRetry() bool {
	rm.mu.Lock()
	defer rm.mu.Unlock()
	for _, err := range rm.openErrs {
		if bus.CodeOf(err) == bus.Unavailable || errors.Is(err, context.DeadlineExceeded) {
			return true
		}
	}
	return false
}

// syncRooms fetches the user and their rooms from the API, and subscribes to any new rooms. It returns true if both the API
// and the NATS servers reject the user. For a user who was not connected when their key was revoked, that is the only sign of
// the revocation.
func (rm *roomManager) syncRooms(ctx context.Context) (rejected bool) {
	me, err := rm.refreshMe(ctx)

	rm.mu.Lock()
	conn := rm.conn
	refused := rm.status == client.Refused
	rm.mu.Unlock()

	if err != nil || conn == nil {
		return refused && bus.CodeOf(err) == bus.Unauthenticated
	}

	rm.unsubscribeLeftRooms(me.Rooms)
	defer rm.roomAdded.notify() // at the end, so that replaying old alerts doesn't delay subscribing
	var wg sync.WaitGroup
	defer wg.Wait()
	semaphore := make(chan struct{}, maxParallelRooms)
	for _, g := range me.Rooms {
		select {
		case semaphore <- struct{}{}:
			wg.Go(func() {
				rm.subscribe(ctx, conn, g.Room)
				<-semaphore
			})
		case <-ctx.Done():
			return false
		}
	}
	return false
}

// unsubscribeLeftRooms unsubscribes from the rooms that are not in grants.
func (rm *roomManager) unsubscribeLeftRooms(grants []bus.RoomGrant) {
	hasLeft := func(id bus.RoomID) bool {
		return !slices.ContainsFunc(grants, func(g bus.RoomGrant) bool { return g.Room == id })
	}

	var leftSubs []*client.RoomSubscription
	rm.mu.Lock()
	for id, r := range rm.rooms {
		if hasLeft(id) {
			leftSubs = append(leftSubs, r.sub)
			delete(rm.rooms, id)
		}
	}
	maps.DeleteFunc(rm.missed, func(id bus.RoomID, _ string) bool { return hasLeft(id) })
	maps.DeleteFunc(rm.openErrs, func(id bus.RoomID, _ error) bool { return hasLeft(id) })
	rm.mu.Unlock()

	for _, sub := range leftSubs {
		sub.Unsubscribe()
	}
}

// subscribe subscribes to a room and counts its unread messages, unless it is already subscribed. If it fails, the next
// syncRooms tries again.
func (rm *roomManager) subscribe(ctx context.Context, conn *client.Conn, id bus.RoomID) {
	rm.mu.Lock()
	_, subscribed := rm.rooms[id]
	rm.mu.Unlock()
	if subscribed {
		return
	}

	r, err := rm.openRoom(ctx, conn, id)
	rm.mu.Lock()
	defer rm.mu.Unlock()
	if err != nil {
		rm.openErrs[id] = err
		return
	}
	delete(rm.openErrs, id)
	rm.rooms[id] = r // published only now, or a browser tab could read the history before the subscription begins
	rm.pendingAdded.notify()
	rm.server.dataChanged.notify()
}

// openRoom subscribes to a room and, if it is durable, loads its recent and unread messages.
func (rm *roomManager) openRoom(ctx context.Context, conn *client.Conn, id bus.RoomID) (*room, error) {
	reqCtx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	opened, err := conn.Room(reqCtx, id)
	if err != nil {
		return nil, err
	}

	r := &room{
		Room: opened, members: map[bus.UserKey]bus.MemberInfo{bus.SystemKey(): {Handle: bus.SystemHandle}},
		lookedUpAt: map[bus.UserKey]time.Time{},
	}
	options := client.SubscribeOptions{
		OnHidden: func(seq uint64) { rm.handleDeleted(r, seq) }, OnGap: func(gap client.Gap) { rm.recordGap(r, gap) },
	}
	r.sub, err = opened.Subscribe(reqCtx, options, func(m client.Message) { rm.handleMessage(r, m) })
	if err != nil {
		return nil, err
	}

	if opened.Durable() { // after subscribing, so that no message falls between the two
		if err := rm.loadBacklog(ctx, r); err != nil {
			r.sub.Unsubscribe()
			return nil, err
		}
	}
	return r, nil
}

// handleMessage adds a received message to the room's cache and unread count, and notifies the open tabs.
func (rm *roomManager) handleMessage(r *room, m client.Message) {
	rm.mu.Lock()
	defer rm.server.dataChanged.notify()
	defer rm.mu.Unlock()

	r.received++
	r.observeTimeLocked(m.Time)
	shown := rm.convertMessage(m)
	shown.Index = r.received
	shown.Late = m.Seq > 0 && (rm.status == client.Disconnected || m.Time.Before(rm.statusChangedAt)) // it was stored while this process was disconnected

	r.recent = append(r.recent, shown)
	r.recentBytes += shown.cachedBytes()
	for r.isCacheOverfull() {
		r.recentBytes -= r.recent[0].cachedBytes()
		r.recent[0] = message{} // frees the text, because the array outlives the slice
		r.recent = r.recent[1:]
	}

	if !shown.Mine {
		r.unreadPositions = append(r.unreadPositions, shown.position())
		if len(r.unreadPositions) > maxTrackedUnread {
			r.untrackedUnread++ // the oldest unread message is only counted from now on
			r.unreadPositions = r.unreadPositions[1:]
		}
	}

	// Alerts and notifications need the sender, whose lookup can block, so they are handled in the background.
	mentioned := !shown.Mine && rm.me != nil && mentions(shown.Text, string(rm.me.Handle))
	mayChangeAlerts := r.Durable() && alerts.IsRelevant(m.Topic, r.members[m.Sender])
	if mentioned || mayChangeAlerts {
		r.pending = append(r.pending, pendingMessage{m, shown.position(), mentioned})
		rm.pendingAdded.notify()
	}
}

// handleDeleted removes a deleted message from the room's cached state, and notifies the open tabs.
func (rm *roomManager) handleDeleted(r *room, seq uint64) {
	rm.mu.Lock()
	defer rm.server.dataChanged.notify()
	defer rm.mu.Unlock()

	r.deleted = append(r.deleted, seq)
	r.alertState.Remove(seq)
	r.lastPage = slices.DeleteFunc(r.lastPage, func(m message) bool { return m.Seq == seq })
	if r.notification != nil && r.notification.Position == seq {
		r.notification = nil
	}
	r.unreadPositions = slices.DeleteFunc(r.unreadPositions, func(n uint64) bool { return n == seq })

	// Blank the entry in r.recent instead of removing it, because messages there are located by counting from the
	// newest.
	for i, m := range r.recent {
		if m.Seq == seq {
			r.recentBytes -= m.cachedBytes()
			r.recent[i].Text = ""
			r.recent[i].Exact = ""
			r.recent[i].Alerts = nil
			r.recent[i].headers = nil
		}
	}
}

// deletedSince returns the sequence numbers of the room's messages whose deletion this process has seen, skipping the first n
// deletions.
func (rm *roomManager) deletedSince(r *room, n int) []uint64 {
	rm.mu.Lock()
	defer rm.mu.Unlock()
	return slices.Clone(r.deleted[min(n, len(r.deleted)):])
}

// convertMessage converts m to the form that is sent to the browser, with at most maxTextBytes of text. It leaves the
// sender's name unset.
func (rm *roomManager) convertMessage(m client.Message) message {
	body, _ := bus.SplitOriginal(m.Header.Get(bus.OriginalHeader), m.Data) // drop a webhook's original document
	converted := message{
		Seq: m.Seq, At: m.Time, sender: m.Sender, SenderKey: m.Sender.NKey(), Mine: m.Sender == rm.server.API.Key(),
		Topic: m.Topic, Size: len(body), Complete: len(body) <= maxTextBytes, Alerts: alertsInMessage(m),
		FromNodes: m.Sender == bus.SystemKey(), Order: m.Header.Get(protocol.OrderHeader), headers: listHeaders(m.Header),
	}
	if converted.At.IsZero() {
		converted.At = rm.server.now()
	}

	text := body[:min(len(body), maxTextBytes)]
	if !converted.Complete { // the cut may have split a character
		text = []byte(strings.ToValidUTF8(string(text), ""))
	}
	if utf8.Valid(text) {
		converted.Text, converted.Exact = displayText(string(text))
	} else {
		converted.Complete = false // binary data isn't shown
		if m.Seq == 0 && len(body) <= maxTextBytes {
			converted.Binary = slices.Clone(body)
		}
	}
	return converted
}

// findRoom returns a subscribed room. It returns a bus.NotFound error if the user is not a member, and a bus.Unavailable error
// if the room is not subscribed yet.
func (rm *roomManager) findRoom(id bus.RoomID) (*room, error) {
	rm.mu.Lock()
	defer rm.mu.Unlock()

	if r := rm.rooms[id]; r != nil {
		return r, nil
	}
	if rm.me != nil && !slices.ContainsFunc(rm.me.Rooms, func(g bus.RoomGrant) bool { return g.Room == id }) {
		return nil, bus.E(bus.NotFound, "you are not a member of room %s", id)
	}

	if cause := new(bus.Error); errors.As(rm.openErrs[id], &cause) {
		e := bus.E(bus.Unavailable, "room %s is not available yet: %w", id, cause)
		e.Hint = cause.Hint
		return nil, e
	}
	return nil, bus.E(bus.Unavailable, "room %s is not available yet", id)
}

// grantOf returns the user's membership of a room. isMember is also false until the user's rooms are known.
func (rm *roomManager) grantOf(id bus.RoomID) (grant bus.RoomGrant, isMember bool) {
	rm.mu.Lock()
	defer rm.mu.Unlock()
	if rm.me != nil {
		if i := slices.IndexFunc(rm.me.Rooms, func(g bus.RoomGrant) bool { return g.Room == id }); i >= 0 {
			return rm.me.Rooms[i], true
		}
	}
	return bus.RoomGrant{}, false
}

// awaitRoom is like findRoom, but waits until a new room is subscribed or ctx is canceled.
func (rm *roomManager) awaitRoom(ctx context.Context, id bus.RoomID) (*room, error) {
	for {
		wake := rm.server.dataChanged.changed()
		r, err := rm.findRoom(id)
		if bus.CodeOf(err) != bus.Unavailable {
			return r, err
		}
		select {
		case <-wake:
		case <-ctx.Done():
			return nil, err
		}
	}
}

// awaitJoinedRoom waits up to joinTimeout until a room that the user has just joined is subscribed, so that the page
// can show it immediately.
func (rm *roomManager) awaitJoinedRoom(ctx context.Context, id bus.RoomID) {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	resync := time.NewTicker(joinPollInterval)
	defer resync.Stop()

	rm.syncNeeded.notify()
	for {
		wake := rm.server.dataChanged.changed()
		if _, err := rm.findRoom(id); err == nil {
			return
		}
		select {
		case <-wake:
		case <-resync.C:
			rm.syncNeeded.notify()
		case <-ctx.Done():
			return
		}
	}
}

// messagesSince returns the room's messages after the first n that this process received. gap is true if some of them are no
// longer cached. missed is the latest reason why messages were missed, if any.
func (rm *roomManager) messagesSince(r *room, n uint64) (messages []message, gap bool, missed string) {
	rm.mu.Lock()
	defer rm.mu.Unlock()
	oldestCached := r.received - uint64(len(r.recent)) + 1
	gap = n+1 < oldestCached
	return append([]message{}, r.recent[min(max(n+1, oldestCached)-oldestCached, uint64(len(r.recent))):]...), gap, rm.missed[r.ID()]
}

// cachedHistory returns the messages of a durable room that this process has cached, in order and without deleted ones.
// It makes no requests.
func (rm *roomManager) cachedHistory(r *room) []message {
	rm.mu.Lock()
	defer rm.mu.Unlock()

	all := slices.DeleteFunc(slices.Concat(r.lastPage, r.recent), func(m message) bool { return slices.Contains(r.deleted, m.Seq) })
	slices.SortStableFunc(all, func(a, b message) int { return cmp.Compare(a.Seq, b.Seq) })
	all = slices.CompactFunc(all, func(a, b message) bool { return a.Seq == b.Seq })

	for i, m := range all {
		all[i] = r.withSenderLocked(m)
	}
	return all
}

// loadHistory reads one page of a durable room's messages: those before sequence number beforeSeq, or the newest if
// beforeSeq is 0.
func (rm *roomManager) loadHistory(ctx context.Context, r *room, beforeSeq uint64) (batch messageBatch, err error) {
	history := &historyReader{api: rm.server.API.Client, room: r}
	var stored []client.Message
	var hasOlder bool
	if beforeSeq == 0 {
		stored, hasOlder, err = history.readNewest(ctx)
	} else {
		stored, hasOlder, err = history.readBefore(ctx, beforeSeq)
	}
	if err != nil {
		return messageBatch{}, err
	}
	return messageBatch{Messages: rm.convertPage(ctx, r, stored), HasOlder: hasOlder, Undecryptable: history.undecryptable}, nil
}

// convertPage prepares stored messages for the browser. It puts each sender's messages into the order in which they were
// sent, which can differ from the stored order.
func (rm *roomManager) convertPage(ctx context.Context, r *room, stored []client.Message) []message {
	page := []message{}
	for _, m := range client.Ordered(stored) {
		page = append(page, rm.convertMessage(m))
	}
	rm.setSenderNames(ctx, r, page)
	return page
}

// readNewest reads the newest page of a durable room's messages. more is true if there may be older ones.
func (h *historyReader) readNewest(ctx context.Context) (stored []client.Message, more bool, err error) {
	// A single query is usually enough.
	stored, err = h.read(ctx, client.MessageQuery{Newest: true, Limit: pageSize})
	if err != nil {
		return nil, false, err
	}
	if len(stored) > 0 {
		return stored, stored[0].Seq > 1, nil
	}

	// The newest messages may all have been deleted, so search backwards from the end of the room.
	end, newestAt, err := h.room.Cursor(ctx, client.FromNow())
	if err != nil {
		return nil, false, err
	}

	// The newest message has a time only if it still exists. Then the query omitted it because we can't decrypt it,
	// and older messages can't be decrypted either.
	if !newestAt.IsZero() || end == 0 {
		return nil, false, nil
	}
	return h.readBefore(ctx, end)
}

// loadAround reads one page of a durable room's messages that includes targetSeq, with about lead older messages for
// context. For example, with targetSeq 100 and lead 20, the page starts at 81.
func (rm *roomManager) loadAround(ctx context.Context, r *room, targetSeq, lead uint64) (batch messageBatch, err error) {
	history := &historyReader{api: rm.server.API.Client, room: r}
	after := targetSeq - min(targetSeq, lead) // targetSeq - lead, but not below 0
	stored, err := history.read(ctx, client.MessageQuery{After: after, Limit: pageSize})
	if err != nil {
		return messageBatch{}, err
	}
	batch = messageBatch{Messages: rm.convertPage(ctx, r, stored), Undecryptable: history.undecryptable}

	// After a full page, assume that there are newer messages. A short page proves nothing, because pages also have a
	// limit in bytes, and omit what can't be decrypted. So ask for one more message to find out.
	if n := len(stored); n > 0 && n < pageSize {
		stored, err = r.History(ctx, client.MessageQuery{After: stored[n-1].Seq, Limit: 1})
	}
	batch.HasNewer = len(stored) > 0
	return batch, err
}

// readBefore reads up to pageSize stored messages that immediately precede sequence number before. more is true if
// there may be older ones. Deleted and expired messages leave gaps, so it searches further back until it finds some.
func (h *historyReader) readBefore(ctx context.Context, before uint64) (messages []client.Message, more bool, err error) {
	skipped, err := h.room.Skipped(ctx)
	if err != nil {
		return nil, false, err
	}

	for distance := uint64(pageSize); ; distance *= 4 {
		after := skipped.StepBack(before-1, distance)
		more = after > 0

		// Read forwards up to before, keeping the last pageSize messages.
		for cursor := after; ; {
			page, err := h.read(ctx, client.MessageQuery{After: cursor, Limit: pageSize})
			if err != nil {
				return nil, false, err
			}
			cutoff := slices.IndexFunc(page, func(m client.Message) bool { return m.Seq >= before })
			if cutoff >= 0 {
				page = page[:cutoff]
			}

			messages = append(messages, page...)
			if len(messages) > pageSize {
				messages = messages[len(messages)-pageSize:]
				more = true
			}
			if cutoff >= 0 || len(page) == 0 {
				break
			}
			cursor = page[len(page)-1].Seq
		}

		if len(messages) > 0 || after == 0 {
			return messages, more, nil
		}
	}
}

// setSenderNames fills in SenderName in each message, including for senders who have left the room.
func (rm *roomManager) setSenderNames(ctx context.Context, r *room, messages []message) {
	for _, m := range messages {
		rm.resolveSender(ctx, r, m.sender)
	}

	rm.mu.Lock()
	defer rm.mu.Unlock()
	for i, m := range messages {
		r.observeTimeLocked(m.At) // remembers the time of the newest message shown
		messages[i] = r.withSenderLocked(m)
	}
}

// resolveSender reloads the room's members if sender is unknown, at most once per memberLookupInterval for each sender.
// The limit is per sender and not per room, so that a new member is recognized even right after another one. Until then
// they would have no name, and their alert acknowledgements would be ignored.
func (rm *roomManager) resolveSender(ctx context.Context, r *room, sender bus.UserKey) {
	rm.mu.Lock()
	_, known := r.members[sender]
	rm.mu.Unlock()
	if known {
		return
	}
	r.lookupMu.Lock()
	defer r.lookupMu.Unlock()
	if rm.server.now().Sub(r.lookedUpAt[sender]) > memberLookupInterval {
		rm.loadMembers(ctx, r)
		r.lookedUpAt[sender] = rm.server.now()
	}
}

// loadMembers fetches and caches the room's members. On error, the cache stays as it is.
func (rm *roomManager) loadMembers(ctx context.Context, r *room) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if members, err := rm.server.API.Members(ctx, r.ID(), true /* include former members */); err == nil {
		rm.cacheMembers(r, members)
	}
}

// cacheMembers adds members to the room's cache, which maps sender keys to members.
func (rm *roomManager) cacheMembers(r *room, members []bus.MemberInfo) {
	rm.mu.Lock()
	defer rm.mu.Unlock()
	for _, m := range members {
		r.members[m.SignPub] = m
	}
}

// markRead records that the user has read a room up to the message at position, and updates the room's unread count. A
// position is a message's number in the room, and r.readCursor is the highest that was read so far.
//
// The unread messages are kept in two parts. The newest are listed in r.unreadPositions. Any older ones are only
// counted, in r.untrackedUnread.
func (rm *roomManager) markRead(r *room, position uint64) {
	rm.mu.Lock()
	if position > r.readCursor {
		// Reduce the count of older messages. Their positions are unknown, so assume that they directly follow the
		// cursor: moving it from 10 to 14 reads 4 of them. If the user has reached a listed message, all the older ones
		// are read.
		r.untrackedUnread -= int(r.skipped.CountOutside(r.readCursor+1, position))
		reachesTracked := len(r.unreadPositions) > 0 && position >= slices.Min(r.unreadPositions)
		if r.untrackedUnread < 0 || reachesTracked {
			r.untrackedUnread = 0
		}

		// Move the cursor, and drop the listed messages up to it.
		r.readCursor = position
		r.unreadPositions = slices.DeleteFunc(r.unreadPositions, func(n uint64) bool { return n <= position })
	}
	at := r.newestAt // all messages that the user has read were stored by this time
	rm.mu.Unlock()

	// Save the position across restarts. The time is saved too, to detect later that the room was restored from a
	// backup.
	if r.Durable() {
		rm.server.prefs.advance(r.ID(), position, at)
	}
	rm.server.dataChanged.notify()
}

// readState returns the number of messages received in r, the position up to which the user has read, and the position
// of the first unread message, or 0 if there is none.
func (rm *roomManager) readState(r *room) (received, read, firstUnread uint64) {
	rm.mu.Lock()
	defer rm.mu.Unlock()
	switch {
	case r.untrackedUnread > 0: // older unread messages are only counted, so assume that they start right after the cursor
		firstUnread = r.readCursor + 1
	case len(r.unreadPositions) > 0:
		firstUnread = slices.Min(r.unreadPositions) // positions are in the senders' order, not sorted
	}
	return r.received, r.readCursor, firstUnread
}
