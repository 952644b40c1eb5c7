package messaging

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"math"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/rooms/alerts"
	"unibus.internal/cli/unibusctl/internal/rooms/forward"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/wording"
)

// SubscribeOptions selects the messages that Subscribe prints or forwards to a command.
type SubscribeOptions struct {
	Room      bus.RoomID
	From      From // may be zero for a Forwarder: see Session.firstCursor
	Topic     string
	Follow    bool               // continue with new messages
	Count     int                // stop after this many messages; 0: never
	Forwarder *forward.Forwarder // nil: print them
	WorkerID  string             // identifies the Forwarder's process if it reports a stall
}

// Subscribe receives messages until it is interrupted. With a Forwarder it retries while no server answers, so
// that a service can start during a node failure.
func (s *Session) Subscribe(ctx context.Context, opts SubscribeOptions) error {
	if opts.Forwarder == nil {
		_, err := s.subscribeOnce(ctx, opts)
		return err
	}
	return s.retryUntilStarted(ctx, func() (bool, error) { return s.subscribeOnce(ctx, opts) })
}

// retryUntilStarted retries try with backoff while the cluster is unavailable and try has not started its work.
func (s *Session) retryUntilStarted(ctx context.Context, try func() (started bool, err error)) error {
	for wait := time.Second; ; wait = min(2*wait, time.Minute) {
		started, err := try()
		if started || bus.CodeOf(err) != bus.Unavailable || ctx.Err() != nil {
			return err
		}
		s.Infof("WARNING: %v; trying again in %s", err, wait)
		select {
		case <-ctx.Done():
		case <-time.After(wait):
		}
	}
}

// subscribeOnce is one attempt to run `room sub`. It subscribes to a room, and prints the messages or, with
// opts.Forwarder, passes them to a command. started reports whether the subscription was established.
func (s *Session) subscribeOnce(ctx context.Context, opts SubscribeOptions) (started bool, err error) {
	forwarder := opts.Forwarder

	// A forwarder may have saved its position: the next sequence number, and the time of the message before it.
	savedNext := uint64(0)
	savedAt := time.Time{}
	if forwarder != nil {
		if savedNext, savedAt, err = forwarder.LoadCursor(opts.Room); err != nil {
			return false, err
		}
	}

	err = s.withRoom(ctx, opts.Room, func(ctx context.Context, r *client.Room, outages *outageReporter) error {
		from, err := s.resolveFrom(ctx, r, opts.From)
		if err != nil {
			return err
		}
		names := &memberCache{Session: s, room: r}

		// --from defaults to "now". With any other value, and without --follow, just print the stored messages and
		// exit.
		if forwarder == nil && opts.From.text != "now" && !opts.Follow {
			_, err := s.printHistory(ctx, names, from, Filter{Topic: opts.Topic}, opts.Count)
			return err
		}

		handle := func(m client.Message) error { return s.printMessage(m, names.lookupSender(ctx, m.Sender)) }
		if forwarder != nil {
			handle = forwardHandler(ctx, r, forwarder, names)
			if from.start, err = s.resumeCursor(ctx, r, forwarder, savedNext, savedAt, from); err != nil {
				return err
			}
		}

		subscription := client.SubscribeOptions{From: from.start, Topic: opts.Topic}
		if forwarder != nil && r.Durable() { // only a durable room can have a forwarder's record
			forwarder.Stalls = &forward.StallReporter{Console: s.Console, API: s.API, Room: opts.Room, WorkerID: opts.WorkerID}
			subscription.OnStall = forwarder.SetStalled
			stopReporting := forwarder.Stalls.Start(ctx)
			defer stopReporting()
		}

		err = s.consume(ctx, r, subscription, opts.Count, handle, func() {
			outages.subscribedRoom.Store(r) // so that an outage report can name the room
			started = true
			if s.IsStderrBrief() {
				s.Infof("Subscribed to room %s. Press Ctrl-C to stop.", opts.Room)
			}
		})

		// After the restore of an older backup, a saved position can lie beyond the end of the room. If the position
		// has a time, the subscription corrects it by itself. Without one, subscribing fails with Conflict. Turn that
		// into a usage error, or systemd would keep restarting the command until the room's sequence numbers had caught
		// up.
		hasUntimedCursor := forwarder != nil && forwarder.CursorFile != "" && savedNext > 0 && savedAt.IsZero()
		if !started && hasUntimedCursor && bus.CodeOf(err) == bus.Conflict {
			return &clierr.UsageError{
				Problem: err.Error(), Next: bus.Command("rm %s, then run the command again with --from set to the time of the backup", forwarder.CursorFile),
			}
		}
		return err
	})
	return started, err
}

// forwardHandler returns a message handler that delivers to f's command.
func forwardHandler(ctx context.Context, r *client.Room, f *forward.Forwarder, names *memberCache) func(client.Message) error {
	if r.Durable() {
		f.IsDeleted = r.IsDeleted
	}
	return func(m client.Message) error {
		return f.Deliver(ctx, m, names.senderName(ctx, m.Sender, names.findName))
	}
}

// consume subscribes to a room and passes count messages to handle, or all if count is 0. It stops early if handle
// fails or ctx is canceled. It calls onSubscribed once the subscription is established.
func (s *Session) consume(
	ctx context.Context, r *client.Room, opts client.SubscribeOptions, count int, handle func(client.Message) error, onSubscribed func(),
) error {
	opts.OnGap = func(g client.Gap) { warnGap(s.Console, g) }
	handled, done := 0, false // accessed only by the subscription's callback
	result := make(chan error, 1)

	subscribeCtx, cancel := s.WithTimeout(ctx, dialog.ReadTimeout)
	defer cancel()
	sub, err := r.Subscribe(subscribeCtx, opts, func(m client.Message) {
		if done {
			return
		}
		err := handle(m)
		handled++
		if err != nil || handled == count {
			done = true
			result <- err
		}
	})
	if err != nil {
		return err
	}

	onSubscribed()
	select {
	case err = <-result:
	case <-ctx.Done():
		err = ctx.Err()
	}
	sub.Unsubscribe()

	// Report the subscription's own error too, such as dropped messages. If there is another error to return, only warn
	// about the drops.
	switch subErr := sub.Err(); {
	case err == nil:
		return subErr
	case subErr != nil && sub.Stats().Dropped > 0:
		s.Warn(subErr)
	}
	return err
}

// resumeCursor returns the position at which a forwarder starts reading. next and at are the cursor from its cursor file. If
// there is no cursor yet, it resolves from to a cursor and saves that before returning.
func (s *Session) resumeCursor(
	ctx context.Context, r *client.Room, f *forward.Forwarder, next uint64, at time.Time,
	from From,
) (client.StartPosition, error) {
	switch {
	case f.CursorFile == "":
		return from.start, nil
	case !r.Durable():
		s.Infof("WARNING: room %s does not store messages, so messages that are sent while this command is not running are not forwarded", r.ID())
		return from.start, nil
	case next == 0: // no cursor has been saved yet
		var err error
		if next, at, err = s.firstCursor(ctx, r, from); err != nil {
			return from.start, err
		}
	}
	// Always save, to detect an unwritable file before the first message.
	return client.FromCursor(next, at), f.SaveCursor(r.ID(), next, at)
}

// Filter selects stored messages. Empty fields match everything.
type Filter struct {
	Topic  string
	Words  string // words that must all occur in the text or in the details of its alerts, ignoring case
	Sender string // username of the sender, or the name of a webhook
	Since  time.Time
	Until  time.Time
}

// Matches reports whether a message passes the filter.
func (f Filter) Matches(m client.Message, sender bus.MemberInfo) bool {
	isTooLate := !f.Until.IsZero() && !m.Time.Before(f.Until)
	if !client.TopicMatches(f.Topic, m.Topic) || m.Time.Before(f.Since) || isTooLate {
		return false
	}
	if f.Sender != "" && !strings.EqualFold(f.Sender, string(sender.Handle)) && !strings.EqualFold(f.Sender, string(sender.Hook)) {
		return false
	}

	if f.Words == "" {
		return true
	}

	// Look for each word in the message's text, and then for the remaining words in the details of its alerts.
	text, _ := bus.SplitOriginal(m.Header.Get(bus.OriginalHeader), m.Data)
	missing := removeFoundWords(strings.Fields(strings.ToLower(f.Words)), string(text))
	return len(missing) == 0 || len(removeFoundWords(missing, alerts.SearchText(m))) == 0
}

// removeFoundWords removes the words that occur in text, ignoring case. words must be in lower case.
func removeFoundWords(words []string, text string) []string {
	text = strings.ToLower(text)
	return slices.DeleteFunc(words, func(word string) bool { return strings.Contains(text, word) })
}

// checkTopic returns an error if the filter's topic is not a valid pattern.
func (f Filter) checkTopic() error {
	withoutStars := strings.ReplaceAll(f.Topic, "*", "x") // the SDK has the better message for a * inside a token
	if f.Topic == "" || wildcard.IsTopicFilter(withoutStars) {
		return nil
	}
	_, err := bus.ParseTopic(f.Topic) // the filter is not a valid topic either, and this error explains the syntax
	return err
}

// topicHint returns the topic filter to send to the servers with a history query. It returns "" if the filter selects
// everything or is invalid.
func (f Filter) topicHint() string {
	if f.Topic == ">" || f.checkTopic() != nil {
		return ""
	}
	return f.Topic
}

// History prints up to limit stored messages (0: all), starting at from, or the newest ones if from is nil. It
// returns how many it printed.
func (s *Session) History(ctx context.Context, id bus.RoomID, from *From, filter Filter, limit int) (printed int, err error) {
	err = s.withRoom(ctx, id, func(ctx context.Context, r *client.Room, _ *outageReporter) (err error) {
		begin := From{query: client.MessageQuery{Newest: limit > 0, Since: filter.Since}} // without a limit, read everything from the start
		if from != nil {
			if begin, err = s.resolveFrom(ctx, r, *from); err != nil {
				return err
			}
		}
		printed, err = s.printHistory(ctx, &memberCache{Session: s, room: r}, begin, filter, limit)
		return err
	})
	return printed, err
}

// printHistory prints up to limit stored messages (0: all) of a room that match filter, starting at from. It returns
// how many it printed. members is the room's member cache, which provides both the room and the senders' names.
//
// A sender's messages can be stored out of order or twice, because they travel through different nodes. client.Ordered
// (for a slice) and client.InOrder (for an iterator) restore the order in which they were sent, and drop the
// duplicates.
func (s *Session) printHistory(
	ctx context.Context, members *memberCache, from From, filter Filter, limit int,
) (printed int, err error) {
	if err := filter.checkTopic(); err != nil {
		return 0, err
	}
	query, err := s.historyQuery(ctx, members.room.ID(), from)
	if err != nil {
		return 0, err
	}

	match := func(m client.Message) bool { return filter.Matches(m, members.lookupSender(ctx, m.Sender)) }
	show := func(m client.Message) error { return s.printMessage(m, members.lookupSender(ctx, m.Sender)) }

	// Without a start position, print the newest messages, which requires searching backwards.
	if query.Newest {
		found, err := s.FindNewest(ctx, members.room, filter, match, limit)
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

	// Otherwise read forwards from the start position.
	query.Topic = filter.topicHint()
	query.Limit = limit
	for m, err := range client.InOrder(s.readStored(ctx, members.room, query, math.MaxUint64 /* no end */, from.isCursor)) {
		if err != nil {
			return printed, err
		}
		if !match(m) {
			continue
		}
		if err := show(m); err != nil {
			return printed, err
		}
		printed++
		if printed == limit {
			return printed, nil
		}
	}
	return printed, nil
}

// FindNewest returns up to limit of the newest messages that satisfy match, in stored order. It uses filter's topic and
// start time to narrow the search. On error it also returns the matches so far.
func (s *Session) FindNewest(
	ctx context.Context, r *client.Room, filter Filter, match func(client.Message) bool,
	limit int,
) (found []client.Message, err error) {
	reqCtx, cancel := s.WithTimeout(ctx, dialog.ReadTimeout)
	defer cancel()

	// The messages left to search have sequence numbers from first up to, but excluding, end.
	first := uint64(1)
	end, _, err := r.Cursor(reqCtx, client.FromNow())
	if err != nil {
		return nil, err
	}
	if !filter.Since.IsZero() {
		first, _, err = r.Cursor(reqCtx, client.FromTime(filter.Since))
		if err != nil {
			return nil, err
		}
	}

	// For a topic, start with a query for its newest messages, which the nodes can find without reading other topics.
	topic := filter.topicHint()
	if topic != "" && !r.Encrypted() {
		newest, gaps, err := r.HistoryPage(reqCtx, client.MessageQuery{Newest: true, Limit: min(limit, maxHistoryPage), Topic: topic})
		if err != nil {
			return nil, err
		}
		if len(newest) > 0 && len(gaps) == 0 { // if there are gaps, let the scan below report them in order
			end = newest[0].Seq
			found = slices.DeleteFunc(newest, func(m client.Message) bool { return !match(m) })
		}
	}

	// Scan backwards in growing batches, because deleted and non-matching messages may lie in between.
	for step := uint64(limit); end > first && len(found) < limit; step *= 4 {
		begin := end - min(end-first, step)
		var earlier []client.Message
		for m, err := range s.readStored(ctx, r, client.MessageQuery{After: begin - 1, Topic: topic}, end, false /* fromCursor */) {
			if err != nil {
				return append(earlier, found...), err
			}
			if match(m) {
				earlier = append(earlier, m)
			}
		}
		found = append(earlier, found...)
		end = begin
	}
	return found[max(0, len(found)-limit):], nil
}

const (
	maxHistoryPage = 1000
	// The nodes select a topic's messages one at a time, which costs about filteredReadCost times as much per message
	// as an unfiltered read. So if a page of at least minDensePage messages shows that the topic is frequent, the
	// reader drops the filter.
	filteredReadCost, minDensePage = 4, 100
)

// readStored iterates over a room's stored messages, from the position in query up to but excluding sequence number
// end. It fetches them in pages. query.Topic is only a hint, so the caller must still filter.
//
// It warns about gaps in the sequence. Lost messages always get a warning. Messages that had already expired at the
// start get one only with warnOfExpired, which is for callers that resume from a saved position.
func (s *Session) readStored(
	ctx context.Context, r *client.Room, query client.MessageQuery, end uint64, warnOfExpired bool,
) iter.Seq2[client.Message, error] {
	return func(yield func(client.Message, error) bool) {
		// The first page has query.Limit messages, if that is set. Each later page is four times as large, up to
		// maxHistoryPage. query.After is the last sequence number read so far.
		pageSize := min(cmp.Or(query.Limit, maxHistoryPage), maxHistoryPage)
		for query.After+1 < end {
			query.Limit = int(min(uint64(pageSize), end-1-query.After)) // don't ask for more than is left before end
			reqCtx, cancel := s.WithTimeout(ctx, dialog.ReadTimeout)
			page, gaps, err := r.HistoryPage(reqCtx, query)
			cancel()
			if err != nil {
				yield(client.Message{}, err)
				return
			}

			// warnGapsBefore warns about, and removes, the gaps that begin before seq.
			warnGapsBefore := func(seq uint64) {
				for ; len(gaps) > 0 && gaps[0].First < seq; gaps = gaps[1:] {
					if g := gaps[0]; warnOfExpired || g.Reason == client.GapLost {
						g.Last = min(g.Last, end-1)
						warnGap(s.Console, g)
					}
				}
			}

			for _, m := range page {
				warnGapsBefore(min(m.Seq, end))
				if m.Seq >= end || !yield(m, nil) {
					return
				}
			}
			if len(page) == 0 {
				warnGapsBefore(end)
				return
			}

			// Filtering by topic costs the nodes about filteredReadCost (4) times as much per message as a plain read.
			// So drop the filter if over a quarter of the messages match, as when 100 matches lie within 300 sequence
			// numbers.
			last := page[len(page)-1].Seq
			if n := uint64(len(page)); n >= minDensePage && last-page[0].Seq < n*filteredReadCost {
				query.Topic = ""
			}

			// Continue after this page. From here on, any expired message is one that we missed.
			query = client.MessageQuery{After: last, Topic: query.Topic}
			warnOfExpired = true
			pageSize = min(4*pageSize, maxHistoryPage)
		}
	}
}

// keyWarningPeriod is how long readers are warned after a member's key was replaced by somebody else.
const keyWarningPeriod = 7 * 24 * time.Hour

// warnKeyReplaced warns, once per member, if someone other than the member has recently replaced the member's key. Whoever
// made the new key can read and write as that member.
func (m *memberCache) warnKeyReplaced(member bus.MemberInfo) {
	keyChange := member.KeyGiven // set if somebody else has replaced the key
	if keyChange == nil || member.Status != bus.Present || member.UserStatus == bus.Revoked ||
		m.Now().Sub(keyChange.At) > keyWarningPeriod || m.warned[member.SignPub] {
		return
	}

	if m.warned == nil {
		m.warned = map[bus.UserKey]bool{}
	}
	m.warned[member.SignPub] = true

	if keyChange.By == record.InviteActor {
		m.Infof("%s", RebuiltHostNotice(member)) // the host has rejoined with a reusable invite
		return
	}
	m.Infof("WARNING: %s gave user %s another key at %s, replacing their old key. Whoever holds the new key can read this room as %s. "+
		"Ask %s whether they expected this", keyChange.RotatedByName(),
		member.Handle, wording.FormatTime(&keyChange.At), member.Handle, member.Handle)
}

// RebuiltHostNotice describes a member whose username was reclaimed by a new key, using a reusable invite.
func RebuiltHostNotice(member bus.MemberInfo) string {
	return fmt.Sprintf("host %s was rebuilt: it joined again through its invite, with a new key, at %s", member.Handle,
		wording.FormatTime(&member.KeyGiven.At))
}

// printMessage prints one received message, as text under a heading or, with --json, as one JSON line.
func (s *Session) printMessage(m client.Message, sender bus.MemberInfo) error {
	messageTime := m.Time
	if messageTime.IsZero() {
		messageTime = s.Now().UTC()
	}

	if !s.Invoked().JSON {
		senderName := cmp.Or(sender.DisplayName(), m.Sender.NKey())
		text, _ := bus.SplitOriginal(m.Header.Get(bus.OriginalHeader), m.Data) // leave out a webhook's original document
		heading := fmt.Sprintf("%s %s %s:", wording.FormatTime(&messageTime), senderName, m.Topic)
		if s.IsPretty() {
			heading = Heading(messageTime, m.Seq, senderName, m.Topic)
		}
		return s.PrintMessage(heading, strings.ToValidUTF8(string(text), "\uFFFD"))
	}

	// The JSON form is that of a stored message, which keeps only some headers, and one value of each.
	headers := []bus.MessageHeader{}
	for name, values := range m.Header {
		if protocol.IsKeptHeader(name) && len(values) > 0 {
			headers = append(headers, bus.MessageHeader{Name: name, Value: values[0]})
		}
	}
	slices.SortFunc(headers, func(a, b bus.MessageHeader) int { return strings.Compare(a.Name, b.Name) })

	stored := bus.StoredMessage{
		Seq: m.Seq, Time: messageTime, Sender: m.Sender, NKey: m.Sender.NKey(), Topic: m.Topic, Headers: headers,
		Data: append([]byte{}, m.Data...),
	}
	return s.PrintJSONLine(stored.ToReceived(m.Room, sender.Handle, sender.Hook, m.Next))
}
