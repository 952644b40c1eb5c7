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
	// readPath is the route on which programs read a room with a read token. It is separate from webhookPath because
	// webhook senders turn a redirected POST into a GET, and would mistake its 200 for a successful delivery.
	readPath = "/read"
	// defaultReadWait is how long a long poll waits for new messages by default. maxReadWait is below the
	// 60 s after which load balancers time out.
	defaultReadWait  = 30 * time.Second
	maxReadWait      = 50 * time.Second
	readPollInterval = time.Second
	// readResponseTimeout is the time for sending a response.
	readResponseTimeout = time.Minute
	// maxIgnoredNames is how many ignored parameters a warning names.
	maxIgnoredNames = 5
)

// unknownReadTokenText is the response to every secret that is not a valid read token.
const unknownReadTokenText = "no such hook, or it is not a read token, has expired or was revoked, or a user who saw its secret " +
	"has lost access to the room: see unibusctl hook list"

// warningHeader carries a warning in an otherwise valid response, such as an ignored parameter.
const warningHeader = "Unibus-Warning"

// readQuery holds the parsed parameters of GET /read.
type readQuery struct {
	after       uint64
	hasCursor   bool      // from is a cursor, so messages that have expired since are missing
	newest      bool      // return only the cursor after the newest message
	at          time.Time // when the message before the cursor was stored; zero: not known
	includeTime bool      // the response has the time of its cursor
	wait        time.Duration
	warning     string // about parameters that are ignored
	warnInBody  bool   // the warning is in the last line too
}

// parseReadQuery parses the query parameters of GET /read. Unknown parameters produce a warning instead of an error,
// because clients written for earlier releases may send them.
func parseReadQuery(query url.Values) (q readQuery, err error) {
	q.wait = defaultReadWait
	if s := query.Get("from"); s == "new" {
		q.newest = true
	} else if s != "" {
		from, err := strconv.ParseUint(s, 10, 63)
		if err != nil {
			return q, bus.E(bus.Invalid, "from must be the number after \"next\" in the last line of the previous response, or new")
		}
		q.after = max(from, 1) - 1
		q.hasCursor = from > 0
	}
	if s := query.Get("wait"); s != "" {
		seconds, err := strconv.ParseUint(s, 10, 16)
		q.wait = time.Duration(seconds) * time.Second
		if err != nil || q.wait > maxReadWait {
			return q, bus.E(bus.Invalid, "wait must be 0 to %d seconds", int(maxReadWait/time.Second))
		}
	}
	var unreadable error
	if s := query.Get("at"); s != "" {
		q.at, unreadable = time.Parse(time.RFC3339Nano, strings.Replace(s, " ", "+", 1)) // an offset that was not escaped
	}
	q.includeTime = query.Has("at") && unreadable == nil
	var ignored []string
	for _, name := range slices.Sorted(maps.Keys(query)) {
		isUsed := name == "from" || name == "wait" || (name == "at" && q.includeTime)
		if !isUsed && len(ignored) < maxIgnoredNames {
			ignored = append(ignored, lettersOnly(name))
		}
	}
	if len(ignored) > 0 {
		q.warning = "ignored: " + strings.Join(ignored, ", ") +
			". The parameters are from, wait, and at with the time of the last answer"
		q.warnInBody = query.Get("from") == "" // its caller probably meant one of them as the cursor
	}
	return q, nil
}

// lettersOnly truncates a query parameter name to 32 bytes and replaces everything but ASCII letters, '_' and '-' with
// '?'. The result is safe to quote in a header. It is also safe in the last line of a /read response, where scripts
// treat all digits as the cursor.
func lettersOnly(name string) string {
	return strings.Map(func(r rune) rune {
		isASCIILetter := r < unicode.MaxASCII && unicode.IsLetter(r)
		if isASCIILetter || r == '_' || r == '-' {
			return r
		}
		return '?'
	}, name[:min(len(name), 32)])
}

// retryLater returns a 503 response with Retry-After for GET /read. Unlike the 503 for a webhook POST, it has a text
// body.
func (wh *webhookHandler) retryLater(x *exchange, reason, text string) hookResponse {
	x.reason = reason
	x.w.Header().Set("Retry-After", strconv.Itoa(int(retryAfter/time.Second)))
	return hookResponse{status: http.StatusServiceUnavailable, text: text + "; repeat the request, here or on another node"}
}

const noLeaseText = "this node has no quorum"

// handleRead serves GET /read. It returns the messages from a cursor on as NDJSON, with the next cursor as
// the last line. If there are none, it long-polls. The client keeps the cursor, so any node can serve the
// next request, and no message is lost or repeated.
//
// A waiting request must not block access changes. So each response is authorized when it is complete,
// against the state of that moment.
func (wh *webhookHandler) handleRead(x *exchange) hookResponse {
	auth := wh.auth
	crossOrigin := auth.allowCrossOrigin(x)
	if x.r.Method == http.MethodOptions && x.r.Header.Get("Access-Control-Request-Method") != "" {
		return handleReadPreflight(x, crossOrigin)
	}
	if x.r.Method != http.MethodGet {
		x.w.Header().Set("Allow", http.MethodGet)
		return hookResponse{
			status: http.StatusMethodNotAllowed,
			text:   "use GET to read messages; to send a message, use POST " + webhookPath,
		}
	}
	if _, ok := auth.addressLimiter.allow(rateLimitPrefix(x.remoteAddr), auth.cfg.Now()); !ok {
		return wh.retryLater(x, "rate_address", "too many requests from this address")
	}
	hash := bus.HashHookSecret(headerSecret(x.r))
	a, err := wh.authorizeReader(hash, func(access.State) {})
	if err != nil {
		return wh.retryLater(x, "no_lease", noLeaseText)
	}
	if a == nil {
		return wh.rejectReadToken(x)
	}
	wh.markAuthenticated(x, a)
	q, err := parseReadQuery(x.r.URL.Query())
	if err != nil {
		return hookResponse{status: http.StatusBadRequest, text: err.Error()}
	}
	if q.warning != "" {
		x.w.Header().Add(warningHeader, q.warning)
	}
	conn := http.NewResponseController(x.w)
	_ = conn.SetReadDeadline(time.Now().Add(q.wait + readResponseTimeout)) // the server's own would end the request while it waits
	_ = conn.SetWriteDeadline(time.Now().Add(q.wait + readResponseTimeout))
	if q.wait > 0 && !q.newest {
		release, err := wh.longPolls.acquire(a.User.Key)
		if err == nil {
			defer release()
			return wh.longPoll(x, hash, a.User, q)
		}
		// Waiting readers must not shut out others. These poll instead, and the pause is their rate limit.
		x.w.Header().Add(warningHeader, "too many readers wait on this node, so this one has waited for a second only")
		q.wait = 0
		if stream.Pause(x.r.Context(), readPollInterval) != nil {
			return wh.unavailable(x, "gone")
		}
	}
	creator, _ := bus.ParseUserKey(a.User.CreatedBy) // an owner
	release, err := wh.shortPolls.acquire(wh.auth.cfg.View.State().Person(creator).First)
	if err != nil {
		return wh.retryLater(x, "concurrency", err.Error())
	}
	defer release()
	return wh.longPoll(x, hash, a.User, q)
}

// longPoll polls the room until it has messages or the wait has elapsed.
func (wh *webhookHandler) longPoll(x *exchange, hash string, hook bus.User, q readQuery) hookResponse {
	ctx := x.r.Context()
	room := hook.Hook.Room
	for until := time.Now().Add(q.wait); ; {
		final := q.newest || !time.Now().Add(readPollInterval).Before(until)
		select {
		case <-wh.stopping:
			final = true
		default:
		}
		found, err := wh.readPage(ctx, hook, q, final)
		var lines *bytes.Buffer
		a, leaseErr := wh.authorizeReader(hash, func(state access.State) { lines = encodeReadResponse(state, room, q, found) })
		switch {
		case leaseErr != nil:
			return wh.retryLater(x, "no_lease", noLeaseText)
		case a == nil:
			return wh.rejectReadToken(x)
		case err == nil && found.resumeAt > 0:
			return hookResponse{status: http.StatusConflict, text: found.conflictText(room)}
		case err == nil && (final || found.advances()):
			return hookResponse{status: http.StatusOK, lines: lines}
		case final:
			return wh.retryLater(x, "not_read", fmt.Sprintf("room %s cannot be read now", room))
		}
		if stream.Pause(ctx, readPollInterval) != nil {
			return wh.unavailable(x, "gone")
		}
	}
}

// authorizeReader looks up the read token whose secret has the given hash. If the token is valid, it calls fn with the
// state used for the check and returns the token's access; otherwise it returns nil. An error means that this node has
// no lease, so its state may be stale.
func (wh *webhookHandler) authorizeReader(hash string, fn func(state access.State)) (a *access.Access, err error) {
	err = wh.auth.cfg.View.Recheck(func(state access.State) error {
		if a = access.LookupReadToken(state, hash); a != nil {
			fn(state)
		}
		return nil
	})
	return a, err
}

func (wh *webhookHandler) rejectReadToken(x *exchange) hookResponse {
	resp := wh.rejectSecret(x)
	resp.text = unknownReadTokenText
	return resp
}

// detectRollback reports whether a room ends before a reader's cursor. It checks three times, because a
// new leader may briefly report an old sequence.
func (wh *webhookHandler) detectRollback(ctx context.Context, room bus.RoomID, after uint64) (last uint64, back bool) {
	for range 3 {
		_, end, err := wh.recorder.StreamCreated(ctx, room)
		if err != nil || end >= after || stream.Pause(ctx, readPollInterval) != nil {
			return 0, false
		}
		last = end
	}
	return last, true
}

// These are the lines of a response other than messages.
type (
	restoredLine struct {
		Restored uint64 `json:"restored"` // the room continues with this sequence
	}
	missingLine struct {
		Missing uint64 `json:"missing"`
		Lost    uint64 `json:"lost,omitempty"` // the part of Missing that retention does not explain
	}
	cursorLine struct {
		Next    uint64  `json:"next"`
		At      *string `json:"at,omitempty"`
		Warning string  `json:"warning,omitempty"`
	}
)

// encodeReadResponse returns the NDJSON body of a GET /read response. Its lines are, in order: a notice if the room was
// restored, a count of missing messages if there are any, the messages, and the next cursor. Messages that were deleted
// since they were read are left out.
func encodeReadResponse(state access.State, room bus.RoomID, q readQuery, found readResult) *bytes.Buffer {
	r, _, _ := state.Room(room)
	page := found.Messages
	next := max(found.after, found.ExpiredTo) + 1
	at := found.at
	if n := len(page); n > 0 {
		next = page[n-1].Seq + 1
		at = page[n-1].Time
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
		if g.Last < next { // later gaps are reported when the cursor reaches them
			gone.Lost += g.Last - g.First + 1
		}
	}
	// A reader without a cursor does not miss expired messages, and nobody misses replaced ones.
	gone.Missing = gone.Lost
	if q.hasCursor && !r.Retention.IsSparse() {
		gone.Missing = next - 1 - found.after - uint64(len(page)+len(r.Hidden.Between(found.after+1, next-1, math.MaxInt)))
	}
	if gone.Missing > 0 {
		_ = lines.Encode(gone)
	}
	for _, m := range page {
		var by bus.Handle
		var hook bus.HookName
		u, _, _ := state.User(m.Sender)
		if _, _, member := state.Membership(room, m.Sender); member {
			by = u.Handle
		} else if u.Kind().IsHook() && u.Hook.Room == room {
			by = u.Handle
			hook = u.Hook.Name
		}
		_ = lines.Encode(m.ToReceived(room, by, hook, m.Seq+1)) // only valid documents
	}
	last := cursorLine{Next: next}
	if q.includeTime {
		last.At = new("")
		if !at.IsZero() {
			*last.At = at.UTC().Format(time.RFC3339Nano)
		}
	}
	if q.warnInBody {
		last.Warning = q.warning
	}
	_ = lines.Encode(last)
	return out
}
