package api

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

const (
	// tellPath is not that of senders: they turn a redirected POST into a GET, and take its
	// 200 for a delivered message.
	tellPath = "/read"
	// tellWithin is how long a program waits for new messages if it does not say so, and
	// tellLongest is less than the 60 s after which load balancers give up.
	tellWithin, tellLongest = 30 * time.Second, 50 * time.Second
	tellEvery               = time.Second
	// slowReader is the time for sending an answer.
	slowReader = time.Minute
)

// noReader is the answer to every secret that reads nothing.
const noReader = "no such hook, or it does not read, has expired or was revoked, or whoever has seen its secret has lost the room: see unibusctl hook list"

// warningHeader tells a reader what was not done as asked, in an answer that is valid all the same.
const warningHeader = "Unibus-Warning"

// readQuery is what a program wants to read.
type readQuery struct {
	after    uint64
	resumes  bool      // from is a cursor, so messages that have expired since are missing
	newest   bool      // nothing but the cursor after the newest message
	at       time.Time // when the message before the cursor was stored; zero: not known
	wantsAt  bool      // the answer has the time of its cursor
	wait     time.Duration
	warning  string // about parameters that are ignored
	warnLine bool   // the warning is in the last line too
}

// parseReadQuery ignores unknown parameters with a warning, because callers of earlier releases may
// send some.
func parseReadQuery(query url.Values) (q readQuery, err error) {
	q.wait = tellWithin
	if s := query.Get("from"); s == "new" {
		q.newest = true
	} else if s != "" {
		from, err := strconv.ParseUint(s, 10, 63)
		if err != nil {
			return q, bus.E(bus.Invalid, "from is the number after \"next\" in the last line of the answer before, or new")
		}
		q.after, q.resumes = max(from, 1)-1, from > 0
	}
	if s := query.Get("wait"); s != "" {
		seconds, err := strconv.ParseUint(s, 10, 16)
		if q.wait = time.Duration(seconds) * time.Second; err != nil || q.wait > tellLongest { //nolint:gosec // 16 bits
			return q, bus.E(bus.Invalid, "wait is 0 to %d seconds", int(tellLongest/time.Second))
		}
	}
	var unreadable error
	if s := query.Get("at"); s != "" {
		q.at, unreadable = time.Parse(time.RFC3339Nano, strings.Replace(s, " ", "+", 1)) // an offset that was not escaped
	}
	q.wantsAt = query.Has("at") && unreadable == nil
	var ignored []string
	for _, name := range slices.Sorted(maps.Keys(query)) {
		if name != "from" && name != "wait" && (name != "at" || !q.wantsAt) && len(ignored) < 5 {
			ignored = append(ignored, lettersOnly(name))
		}
	}
	if len(ignored) > 0 {
		q.warning = "ignored: " + strings.Join(ignored, ", ") + ". The parameters are from, wait, and at with the time of the last answer"
		q.warnLine = query.Get("from") == "" // its caller probably meant one of them as the cursor
	}
	return q, nil
}

// lettersOnly makes a name fit for a header and for the last line, of which scripts take all
// digits as the cursor.
func lettersOnly(name string) string {
	return strings.Map(func(r rune) rune {
		if r == '_' || r == '-' || r < unicode.MaxASCII && unicode.IsLetter(r) {
			return r
		}
		return '?'
	}, name[:min(len(name), 32)])
}

// retryLater refuses a read for a reason that passes. Unlike senders, readers get a text.
func (s *speaker) retryLater(x *exchange, reason, text string) spoken {
	x.reason = reason
	x.w.Header().Set("Retry-After", strconv.Itoa(int(retryAfter/time.Second)))
	return spoken{status: http.StatusServiceUnavailable, text: text + "; repeat the request, here or on another node"}
}

const noLeaseText = "this node has no quorum"

// tell answers a program that reads a room: with the messages from a place on, as lines of
// JSON, and the next place as the last line. If there are none, it waits for one. The program
// keeps the place, so every node can answer it next, and nothing is lost or told twice.
//
// While it waits it holds up nobody's change of access. So each answer is authorized when it is
// complete, by the records of that moment.
func (s *speaker) tell(x *exchange) spoken {
	g := s.gate
	if x.r.Method != http.MethodGet {
		x.w.Header().Set("Allow", http.MethodGet)
		return spoken{status: http.StatusMethodNotAllowed, text: "a hook that reads takes GET; messages go to POST " + speakPath}
	}
	if _, ok := g.addresses.take(budgetOf(x.from), g.cfg.Now()); !ok {
		return s.retryLater(x, "rate_address", "too many requests from this address")
	}
	hash := bus.HashHookSecret(headerSecret(x.r))
	a, err := s.hears(hash, func(access.State) {})
	if err != nil {
		return s.retryLater(x, "no_lease", noLeaseText)
	}
	if a == nil {
		return s.unread(x)
	}
	s.proven(x, a)
	q, err := parseReadQuery(x.r.URL.Query())
	if err != nil {
		return spoken{status: http.StatusBadRequest, text: err.Error()}
	}
	if q.warning != "" {
		x.w.Header().Add(warningHeader, q.warning)
	}
	conn := http.NewResponseController(x.w)
	_ = conn.SetReadDeadline(time.Now().Add(q.wait + slowReader)) // the server's own would end the request while it waits
	_ = conn.SetWriteDeadline(time.Now().Add(q.wait + slowReader))
	if q.wait > 0 && !q.newest {
		leave, err := s.waiting.take(a.User.Key)
		if err == nil {
			defer leave()
			return s.await(x, hash, a.User, q)
		}
		// Waiting readers must not shut out others. These poll instead, and the pause is their rate limit.
		x.w.Header().Add(warningHeader, "too many readers wait on this node, so this one has waited for a second only")
		if q.wait = 0; stream.Pause(x.r.Context(), tellEvery) != nil {
			return s.refused(x, "gone")
		}
	}
	creator, _ := bus.ParseUserKey(a.User.CreatedBy) // an owner
	leave, err := s.polling.take(creator)
	if err != nil {
		return s.retryLater(x, "concurrency", err.Error())
	}
	defer leave()
	return s.await(x, hash, a.User, q)
}

// await looks for messages until there are some, or the time is over.
func (s *speaker) await(x *exchange, hash string, hook bus.User, q readQuery) spoken {
	ctx, room := x.r.Context(), hook.Hook.Room
	for until := time.Now().Add(q.wait); ; {
		over := q.newest || !time.Now().Add(tellEvery).Before(until)
		select {
		case <-s.stopping:
			over = true
		default:
		}
		found, err := s.readPage(ctx, hook, q, over)
		var lines *bytes.Buffer
		a, unleased := s.hears(hash, func(now access.State) { lines = told(now, room, q, found) })
		switch {
		case unleased != nil:
			return s.retryLater(x, "no_lease", noLeaseText)
		case a == nil:
			return s.unread(x)
		case err == nil && found.resume > 0:
			return spoken{status: http.StatusConflict, text: fmt.Sprintf("room %s has lost its newest messages, those after %d. What has come since may have numbers that you know: go on with from=%d", room, found.resume-1, found.resume)}
		case err == nil && (over || len(found.Messages) > 0):
			return spoken{status: http.StatusOK, lines: lines}
		case over:
			return s.retryLater(x, "not_read", fmt.Sprintf("room %s cannot be read now", room))
		}
		if stream.Pause(ctx, tellEvery) != nil {
			return s.refused(x, "gone")
		}
	}
}

// hears returns the hook if its secret reads its room now, and then calls with, with the same
// records. The error means that this node cannot decide.
func (s *speaker) hears(hash string, with func(now access.State)) (a *access.Access, err error) {
	err = s.gate.cfg.View.Recheck(func(now access.State) error {
		if a = access.Hears(now, hash); a != nil {
			with(now)
		}
		return nil
	})
	return a, err
}

func (s *speaker) unread(x *exchange) spoken {
	said := s.unknown(x)
	said.text = noReader
	return said
}

// wentBack reports whether a room ends before a place to which somebody has read. A new leader
// may say so for a moment.
func (s *speaker) wentBack(ctx context.Context, room bus.RoomID, after uint64) (last uint64, back bool) {
	for range 3 {
		_, end, err := s.rooms.StreamCreated(ctx, room)
		if err != nil || end >= after || stream.Pause(ctx, tellEvery) != nil {
			return 0, false
		}
		last = end
	}
	return last, true
}

// These are the lines of an answer other than messages.
type (
	restoredLine struct {
		Restored uint64 `json:"restored"` // the room continues with this sequence
	}
	missingLine struct {
		Missing uint64 `json:"missing"`
		Lost    uint64 `json:"lost,omitempty"` // so many of them are explained by no retention
	}
	cursorLine struct {
		Next    uint64  `json:"next"`
		At      *string `json:"at,omitempty"`
		Warning string  `json:"warning,omitempty"`
	}
)

// told returns the lines of an answer: first whether the room was restored, and how many
// messages after the cursor it no longer stores, then the messages, without those that were
// hidden a moment ago, and last the next cursor.
func told(now access.State, room bus.RoomID, q readQuery, found readResult) *bytes.Buffer {
	r, _, _ := now.Room(room)
	page, next, at := found.Messages, found.after+1, found.at
	if n := len(page); n > 0 {
		next, at = page[n-1].Seq+1, page[n-1].Time
	}
	page = slices.DeleteFunc(slices.Clone(page), func(m bus.StoredMessage) bool { return r.Hidden.Has(m.Seq) })
	out := new(bytes.Buffer)
	lines := json.NewEncoder(out)
	lines.SetEscapeHTML(false)
	if found.restored {
		_ = lines.Encode(restoredLine{found.after + 1})
	}
	var gone missingLine
	for _, g := range found.Lost {
		if g.Last < next { // the cursor does not pass the others yet
			gone.Lost += g.Last - g.First + 1
		}
	}
	if gone.Missing = gone.Lost; q.resumes { // who begins anew takes what retention has left
		gone.Missing = next - 1 - found.after - uint64(len(page)+len(r.Hidden.Between(found.after+1, next-1, math.MaxInt)))
	}
	if gone.Missing > 0 {
		_ = lines.Encode(gone)
	}
	for _, m := range page {
		var by bus.Handle
		var hook bus.HookName
		u, _, _ := now.User(m.Sender)
		if _, _, member := now.Membership(room, m.Sender); member {
			by = u.Handle
		} else if u.Hook != nil && u.Hook.Room == room {
			by, hook = u.Handle, u.Hook.Name
		}
		_ = lines.Encode(m.Heard(room, by, hook, m.Seq+1)) // only valid documents
	}
	last := cursorLine{Next: next}
	if q.wantsAt {
		if last.At = new(""); !at.IsZero() {
			*last.At = at.UTC().Format(time.RFC3339Nano)
		}
	}
	if q.warnLine {
		last.Warning = q.warning
	}
	_ = lines.Encode(last)
	return out
}
