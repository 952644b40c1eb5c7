package talk

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/forward"
	"unibus.internal/cli/unibusctl/term"
)

// SubscribeOptions selects the messages that Subscribe prints or forwards to a command.
type Hearing struct {
	Room    bus.RoomID
	From    From
	Topic   string
	Follow  bool               // continue with new messages
	Count   int                // stop after this many messages; 0: never
	Forward *forward.Forwarder // nil: print them
}

// Subscribe receives messages until it is interrupted. With a Forwarder it retries while no server answers, so
// that a service can start during a node failure.
func (t *Talk) Hear(ctx context.Context, h Hearing) error {
	if h.Forward == nil {
		_, err := t.hear(ctx, h)
		return err
	}
	return t.begin(ctx, func() (bool, error) { return t.hear(ctx, h) })
}

// retryUntilStarted retries try with backoff while the cluster is unavailable and try has not started its work.
func (t *Talk) begin(ctx context.Context, try func() (begun bool, err error)) error {
	for wait := time.Second; ; wait = min(2*wait, time.Minute) {
		begun, err := try()
		if begun || bus.CodeOf(err) != bus.Unavailable || ctx.Err() != nil {
			return err
		}
		t.Say("WARNING: %v; trying again in %s", err, wait)
		select {
		case <-ctx.Done():
		case <-time.After(wait):
		}
	}
}

// subscribeOnce is one attempt of Subscribe. started reports whether the subscription was established.
func (t *Talk) hear(ctx context.Context, h Hearing) (begun bool, err error) {
	f := h.Forward
	next, at := uint64(0), time.Time{}
	if f != nil {
		if next, at, err = f.LoadCursor(h.Room); err != nil {
			return false, err
		}
	}
	err = t.inRoom(ctx, h.Room, func(ctx context.Context, r *client.Room, o *outages) error {
		from, err := t.orDate(ctx, r, h.From)
		if err != nil {
			return err
		}
		names := &members{Talk: t, room: r}
		if f == nil && h.From.text != "now" && !h.Follow {
			_, err := t.printHistory(ctx, names, from, Wanted{Topic: h.Topic}, h.Count)
			return err
		}
		handle := func(m client.Message) error { return t.printMessage(m, names.who(ctx, m.Sender)) }
		if f != nil {
			handle = handing(ctx, r, f, names)
			if from.start, err = t.resume(ctx, r, f, next, at, from.start); err != nil {
				return err
			}
		}
		err = t.follow(ctx, r, client.Hear{From: from.start, Topic: h.Topic}, h.Count, handle, func() {
			o.hears.Store(r)
			begun = true
		})
		if !begun && f != nil && f.CursorFile != "" && next > 0 && at.IsZero() && bus.CodeOf(err) == bus.Conflict { // a usage error, or systemd would restart until the room's sequence reaches the stale cursor
			return &term.UsageError{Problem: err.Error(), Next: bus.Command("rm %s, and the same command with --from and the time of the backup", f.CursorFile)}
		}
		return err
	})
	return begun, err
}

// forwardHandler returns a message handler that delivers to f's command.
func handing(ctx context.Context, r *client.Room, f *forward.Forwarder, names *members) func(client.Message) error {
	if r.Durable() {
		f.IsDeleted = r.Hidden
	}
	return func(m client.Message) error {
		return f.Deliver(ctx, m, cmp.Or(names.who(ctx, m.Sender).Called(), m.Sender.NKey()))
	}
}

// consume passes count messages to handle, or all if count is 0. It calls onSubscribed once the subscription is
// established.
func (t *Talk) follow(ctx context.Context, r *client.Room, h client.Hear, count int, handle func(client.Message) error, begun func()) error {
	h.OnGap = func(g client.Gap) { warnGap(t.Console, g) }
	taken, done := 0, false // only for the callback
	over := make(chan error, 1)
	starting, cancel := t.Within(ctx, term.ReadWithin)
	defer cancel()
	hearing, err := r.Subscribe(starting, h, func(m client.Message) {
		if done {
			return
		}
		err := handle(m)
		if taken++; err != nil || taken == count {
			done = true
			over <- err
		}
	})
	if err != nil {
		return err
	}
	begun()
	select {
	case err = <-over:
	case <-ctx.Done():
		err = ctx.Err()
	}
	hearing.Unsubscribe()
	switch dropped := hearing.Err(); {
	case err == nil:
		return dropped
	case dropped != nil && hearing.Stats().Dropped > 0:
		t.Warn(dropped)
	}
	return err
}

// resumeCursor returns where a forwarder starts: at next and at, the cursor from its file. If there is no cursor
// yet, it resolves from, and saves the result first.
func (t *Talk) resume(ctx context.Context, r *client.Room, f *forward.Forwarder, next uint64, at time.Time, from client.Start) (client.Start, error) {
	switch {
	case f.CursorFile == "":
		return from, nil
	case !r.Durable():
		t.Say("WARNING: room %s does not store messages: those sent while this command is not running are not forwarded", r.ID())
		return from, nil
	case next == 0:
		ctx, cancel := t.Within(ctx, term.ReadWithin)
		defer cancel()
		var err error
		if next, at, err = r.Place(ctx, from); err != nil {
			return from, err
		}
	}
	return client.FromPlace(next, at), f.SaveCursor(r.ID(), next, at) // always save, to detect an unwritable file before the first message
}

// Filter selects stored messages. Empty fields match everything.
type Wanted struct {
	Topic string
	Words string // words that must all occur in the text, ignoring case
	By    string // handle of the sender, or the name of a hook
	Since time.Time
	Until time.Time
}

// Matches reports whether a message passes the filter.
func (w Wanted) Has(m client.Message, sender bus.MemberInfo) bool {
	if !client.TopicMatches(w.Topic, m.Topic) || m.Time.Before(w.Since) || !w.Until.IsZero() && !m.Time.Before(w.Until) {
		return false
	}
	if w.By != "" && !strings.EqualFold(w.By, string(sender.Handle)) && !strings.EqualFold(w.By, string(sender.Hook)) {
		return false
	}
	if w.Words == "" {
		return true
	}
	text, _ := bus.SplitOriginal(m.Header.Get(bus.OriginalHeader), m.Data)
	low := strings.ToLower(string(text))
	return !slices.ContainsFunc(strings.Fields(strings.ToLower(w.Words)), func(word string) bool { return !strings.Contains(low, word) })
}

// History prints up to limit stored messages (0: all), starting at from, or the newest ones if from is nil. It
// returns how many it printed.
func (t *Talk) History(ctx context.Context, id bus.RoomID, from *From, want Wanted, most int) (printed int, err error) {
	err = t.inRoom(ctx, id, func(ctx context.Context, r *client.Room, _ *outages) (err error) {
		begin := From{query: client.MessageQuery{Newest: most > 0, Since: want.Since}}
		if from != nil {
			if begin, err = t.orDate(ctx, r, *from); err != nil {
				return err
			}
		}
		printed, err = t.printHistory(ctx, &members{Talk: t, room: r}, begin, want, most)
		return err
	})
	return printed, err
}

func (t *Talk) printHistory(ctx context.Context, names *members, from From, want Wanted, most int) (printed int, err error) {
	q, err := t.historyQuery(ctx, names.room.ID(), from)
	if err != nil {
		return 0, err
	}
	has := func(m client.Message) bool { return want.Has(m, names.who(ctx, m.Sender)) }
	show := func(m client.Message) error { return t.printMessage(m, names.who(ctx, m.Sender)) }
	if q.Newest {
		found, err := t.Newest(ctx, names.room, want, has, most)
		if err != nil {
			return printed, err
		}
		for _, m := range client.Ordered(found) {
			if err := show(m); err != nil {
				return printed, err
			}
		}
		return len(found), nil
	}
	for m, err := range client.InOrder(t.readStored(ctx, names.room, q, math.MaxUint64, from.resumes)) {
		if err != nil {
			return printed, err
		}
		if !has(m) {
			continue
		}
		if err := show(m); err != nil {
			return printed, err
		}
		if printed++; printed == most {
			return printed, nil
		}
	}
	return printed, nil
}

// FindNewest returns up to limit of the newest messages that match, in stored order. It scans backwards in
// growing batches, because deleted and non-matching messages may lie in between. On error it also returns the
// matches so far.
func (t *Talk) Newest(ctx context.Context, r *client.Room, want Wanted, has func(client.Message) bool, most int) (found []client.Message, err error) {
	bound, cancel := t.Within(ctx, term.ReadWithin)
	defer cancel()
	first := uint64(1)
	end, _, err := r.Place(bound, client.FromNow())
	if err == nil && !want.Since.IsZero() {
		first, _, err = r.Place(bound, client.FromTime(want.Since))
	}
	for step := uint64(most); err == nil && end > first && len(found) < most; step *= 4 { //nolint:gosec // not negative
		begin := end - min(end-first, step)
		var earlier []client.Message
		for m, err := range t.readStored(ctx, r, client.MessageQuery{After: begin - 1}, end, false) {
			if err != nil {
				return append(earlier, found...), err
			}
			if has(m) {
				earlier = append(earlier, m)
			}
		}
		found, end = append(earlier, found...), begin
	}
	return found[max(0, len(found)-most):], err
}

// readStored iterates in stored order over the messages from q up to, but excluding, the sequence number end. It
// warns about each gap that it passes, but about expired messages at the start only when resuming from a cursor.
func (t *Talk) readStored(ctx context.Context, r *client.Room, q client.MessageQuery, end uint64, resumes bool) iter.Seq2[client.Message, error] {
	return func(yield func(client.Message, error) bool) {
		for q.After+1 < end {
			q.Limit = int(min(1000, end-1-q.After)) //nolint:gosec // at most 1000
			bound, cancel := t.Within(ctx, term.ReadWithin)
			page, gaps, err := r.HistoryPage(bound, q)
			cancel()
			if err != nil {
				yield(client.Message{}, err)
				return
			}
			warnBefore := func(seq uint64) {
				for ; len(gaps) > 0 && gaps[0].First < seq; gaps = gaps[1:] {
					if g := gaps[0]; resumes || g.Reason == client.GapLost {
						g.Last = min(g.Last, end-1)
						warnGap(t.Console, g)
					}
				}
			}
			for _, m := range page {
				if warnBefore(min(m.Seq, end)); m.Seq >= end || !yield(m, nil) {
					return
				}
			}
			if len(page) == 0 {
				warnBefore(end)
				return
			}
			q, resumes = client.MessageQuery{After: page[len(page)-1].Seq}, true
		}
	}
}

// memberCache resolves sender keys to room members. It is not safe for concurrent use.
type members struct {
	*Talk
	room  *client.Room
	names map[bus.UserKey]bus.MemberInfo
	asked strangers
	told  map[bus.UserKey]bool // members that warnKeyReplaced has already reported
}

// askAgain is the shortest time between two requests for the members because of one sender.
const askAgain = time.Minute

// lookupLimiter rate-limits reloads of the member list. It maps each unknown sender to the time of its last
// lookup, so that one unknown sender does not delay the lookup of another.
type strangers map[bus.UserKey]time.Time

// maxLookups limits the lookups per interval: a history can be full of former members.
const mostStrangers = 8

// allow reports whether the members may be reloaded for the unknown sender k, and records the lookup.
func (s *strangers) due(k bus.UserKey, now time.Time, pause time.Duration) bool {
	maps.DeleteFunc(*s, func(_ bus.UserKey, at time.Time) bool { return now.Sub(at) >= pause })
	if _, asked := (*s)[k]; asked || len(*s) == mostStrangers {
		return false
	}
	if *s == nil {
		*s = strangers{}
	}
	(*s)[k] = now
	return true
}

// who returns the member with that key. The result is empty if the key belongs to no
// member.
func (m *members) who(ctx context.Context, k bus.UserKey) bus.MemberInfo {
	if k == bus.Nodes() {
		return bus.MemberInfo{Handle: bus.NodesHandle}
	}
	who, known := m.names[k]
	if known || !m.asked.due(k, m.Now(), askAgain) {
		return who
	}
	ctx, cancel := m.Within(ctx, term.ReadWithin)
	defer cancel()
	now, err := m.room.Members(ctx)
	if err != nil {
		return bus.MemberInfo{}
	}
	m.names = map[bus.UserKey]bus.MemberInfo{}
	for _, one := range now {
		m.names[one.SignPub] = one
		m.warnGiven(one)
	}
	return m.names[k]
}

// keyWarningPeriod is how long readers are warned after a member's key was replaced by somebody else.
const givenFor = 7 * 24 * time.Hour

// warnGiven warns once if somebody else has replaced the key of a member. Whoever made the
// new key can read and write as that member.
func (m *members) warnGiven(one bus.MemberInfo) {
	g := one.KeyGiven
	if g == nil || one.Status != bus.Present || one.UserStatus == bus.Revoked || m.Now().Sub(g.At) > givenFor || m.told[one.SignPub] {
		return
	}
	if m.told == nil {
		m.told = map[bus.UserKey]bool{}
	}
	m.told[one.SignPub] = true
	m.Say("WARNING: %s has given %s another key at %s, and whoever has it reads this room as %s. Ask %s", g.Giver(), one.Handle, term.Stamp(&g.At), one.Handle, one.Handle)
}

// printMessage prints one received message.
func (t *Talk) printMessage(m client.Message, sender bus.MemberInfo) error {
	at := m.Time
	if at.IsZero() {
		at = t.Now().UTC()
	}
	if !t.JSON {
		who := cmp.Or(sender.Called(), m.Sender.NKey())
		text, _ := bus.SplitOriginal(m.Header.Get(bus.OriginalHeader), m.Data)
		heading := fmt.Sprintf("%s %s %s:", term.Stamp(&at), who, m.Topic)
		if t.Pretty() {
			heading = Heading(at, m.Seq, who, m.Topic)
		}
		return t.Message(heading, strings.ToValidUTF8(string(text), "\uFFFD"))
	}
	headers := []bus.MessageHeader{}
	for name, values := range m.Header {
		if strings.HasPrefix(name, bus.HeaderPrefix) && len(values) > 0 {
			headers = append(headers, bus.MessageHeader{Name: name, Value: values[0]})
		}
	}
	slices.SortFunc(headers, func(a, b bus.MessageHeader) int { return strings.Compare(a.Name, b.Name) })
	stored := bus.StoredMessage{Seq: m.Seq, Time: at, Sender: m.Sender, NKey: m.Sender.NKey(), Topic: m.Topic, Headers: headers, Data: append([]byte{}, m.Data...)}
	return t.Record(stored.Heard(m.Room, sender.Handle, sender.Hook, m.Next))
}
