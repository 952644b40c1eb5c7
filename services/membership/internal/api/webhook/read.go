package webhook

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/tick"
	"unibus.internal/services/membership/internal/api/problem"
	"unibus.internal/services/membership/internal/node/health"
)

const (
	// ReadPath is the route on which applications read a room with a read token. It is separate from PostPath
	// because webhook senders turn a redirected POST into a GET, and would mistake its 200 for a successful delivery.
	ReadPath = "/read"
	// DefaultReadWait is how long a long poll waits for new messages by default. MaxReadWait is below the
	// 60 s after which load balancers time out.
	DefaultReadWait  = 30 * time.Second
	MaxReadWait      = 50 * time.Second
	readPollInterval = time.Second
	// readResponseTimeout is the time for sending a response.
	readResponseTimeout = time.Minute
	// maxIgnoredNames is the most ignored parameters that a warning lists.
	maxIgnoredNames = 5
)

// unknownReadTokenText is the response to every secret that is not a valid read token.
const unknownReadTokenText = "no such hook, or it is not a read token, has expired or was revoked, or a user who saw its secret " +
	"has lost access to the room: see unibusctl hook list"

// warningHeader carries a warning in an otherwise valid response, such as an ignored parameter.
const warningHeader = "Unibus-Warning"

// readQuery holds the parsed parameters of GET /read.
type readQuery struct {
	after       uint64        // return the messages after this sequence
	hasCursor   bool          // the reader gave a cursor, so messages that have expired since count as missing
	newest      bool          // return only the cursor after the newest message
	at          time.Time     // when the message before the cursor was stored; zero if unknown
	includeTime bool          // the response includes the time of its cursor
	wait        time.Duration // how long to wait for new messages
	warning     string        // lists the parameters that were ignored
	warnInBody  bool          // repeat the warning in the last line of the response
}

// parseReadQuery parses the query parameters of GET /read: from (the cursor), wait (the long poll's duration) and at
// (the cursor's timestamp). Unknown parameters and an invalid at produce a warning instead of an error, so that the
// reader keeps receiving messages.
func parseReadQuery(query url.Values) (q readQuery, err error) {
	q.wait = DefaultReadWait
	if s := query.Get("from"); s == "new" {
		q.newest = true
	} else if s != "" {
		from, err := strconv.ParseUint(s, 10, 63)
		if err != nil {
			return q, bus.E(bus.Invalid, "from must be the number after \"next\" in the last line of the previous response, or new")
		}
		q.after = max(from, 1) - 1 // from is the first sequence to return
		q.hasCursor = from > 0
	}

	if s := query.Get("wait"); s != "" {
		seconds, err := strconv.ParseUint(s, 10, 16)
		q.wait = time.Duration(seconds) * time.Second
		if err != nil || q.wait > MaxReadWait {
			return q, bus.E(bus.Invalid, "wait must be 0 to %d seconds", int(MaxReadWait/time.Second))
		}
	}

	var atErr error
	if s := query.Get("at"); s != "" {
		q.at, atErr = time.Parse(time.RFC3339Nano, strings.Replace(s, " ", "+", 1)) // an unescaped "+" arrives as a space
	}
	q.includeTime = query.Has("at") && atErr == nil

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
		q.warnInBody = query.Get("from") == "" // the client probably meant an ignored parameter as its cursor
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
func (handler *Handler) retryLater(x *Exchange, reason, text string) Response {
	x.Reason = reason
	x.Writer.Header().Set("Retry-After", strconv.Itoa(int(problem.RetryAfter/time.Second)))
	return Response{Status: http.StatusServiceUnavailable, text: text + "; repeat the request, here or on another node"}
}

const noLeaseText = "this node has no quorum"

// handleRead serves GET /read, with which an application reads a room using a read token. It returns the messages from
// a cursor on as NDJSON, with the next cursor as the last line. If there are none, it long-polls. The client keeps the
// cursor, so any node can serve the next request, and no message is lost or repeated.
//
// A waiting request must not block access changes. So each response is authorized when it is complete, against the
// state at that moment.
func (handler *Handler) handleRead(x *Exchange) Response {
	originErr := allowCrossOrigin(x)
	if x.Request.Method == http.MethodOptions && x.Request.Header.Get("Access-Control-Request-Method") != "" {
		return handleReadPreflight(x, originErr)
	}
	if x.Request.Method != http.MethodGet {
		x.Writer.Header().Set("Allow", http.MethodGet)
		return Response{
			Status: http.StatusMethodNotAllowed,
			text:   "use GET to read messages; to send a message, use POST " + PostPath,
		}
	}

	if !x.Gate.AllowAddress() {
		return handler.retryLater(x, "rate_address", "too many requests from this address")
	}
	secretHash := record.HashHookSecret(headerSecret(x.Request))
	tokenAccess, err := handler.authorizeReader(secretHash, func(access.State) {})
	if err != nil {
		return handler.retryLater(x, "no_lease", noLeaseText)
	}
	if tokenAccess == nil {
		return handler.rejectReadToken(x)
	}
	x.Gate.MarkAuthenticated(tokenAccess.User.Key)

	q, err := parseReadQuery(x.Request.URL.Query())
	if err != nil {
		return Response{Status: http.StatusBadRequest, text: err.Error()}
	}
	if q.warning != "" {
		x.Writer.Header().Add(warningHeader, q.warning)
	}

	return handler.readWithinLimits(x, secretHash, tokenAccess.User, q)
}

// readWithinLimits serves an authorized read, once it has a slot for a reader that waits or for one that doesn't.
// tokenUser is the user record of the read token.
func (handler *Handler) readWithinLimits(x *Exchange, secretHash string, tokenUser record.User, q readQuery) Response {
	// Extend the server's deadlines, which would otherwise end the request while it waits.
	control := http.NewResponseController(x.Writer)
	_ = control.SetReadDeadline(time.Now().Add(q.wait + readResponseTimeout))
	_ = control.SetWriteDeadline(time.Now().Add(q.wait + readResponseTimeout))

	if q.wait > 0 && !q.newest {
		release, err := handler.longPolls.Acquire(tokenUser.Key)
		if err == nil {
			defer release()
			return handler.longPoll(x, secretHash, tokenUser, q)
		}
		// The node or this token has used up its long poll slots, and waiting readers must not shut out others. Fall
		// back to a single read. The pause limits how fast such a reader can poll.
		x.Writer.Header().Add(warningHeader, "too many readers wait on this node, so this one has waited for a second only")
		q.wait = 0
		if tick.Pause(x.Request.Context(), readPollInterval) != nil {
			return handler.unavailable(x, "gone") // the client has disconnected
		}
	}

	// Reads that don't wait have their own concurrency limit, per creator of the token. A creator is identified by
	// their first key, which a key rotation doesn't change.
	creator, _ := bus.ParseUserKey(tokenUser.CreatedBy) // an owner of the room, so this is a key
	release, err := handler.shortPolls.Acquire(handler.view.State().Person(creator).First)
	if err != nil {
		return handler.retryLater(x, "concurrency", err.Error())
	}
	defer release()
	return handler.longPoll(x, secretHash, tokenUser, q)
}

// longPoll reads a room repeatedly, until there is something to return or q.wait has elapsed. hook is the user record
// of the read token, which determines the room. longPoll checks the token again after each read, and returns early if
// the server is shutting down.
func (handler *Handler) longPoll(x *Exchange, secretHash string, hook record.User, q readQuery) Response {
	ctx := x.Request.Context()
	room := hook.Hook.Room
	for deadline := time.Now().Add(q.wait); ; {
		isLastAttempt := q.newest || !time.Now().Add(readPollInterval).Before(deadline) // from=new asks only for the current cursor, so there is nothing to wait for
		select {
		case <-handler.stopping:
			isLastAttempt = true
		default:
		}

		// Encode the response against the same state with which the token is checked.
		result, err := handler.readPage(ctx, hook, q, isLastAttempt)
		var lines *bytes.Buffer
		tokenAccess, leaseErr := handler.authorizeReader(secretHash, func(state access.State) { lines = encodeReadResponse(state, room, q, result) })
		switch {
		case leaseErr != nil:
			return handler.retryLater(x, "no_lease", noLeaseText)
		case tokenAccess == nil:
			return handler.rejectReadToken(x)
		case err == nil && result.resumeAt > 0: // the cursor is invalid, as after a restore
			return Response{Status: http.StatusConflict, text: result.conflictText(room)}
		case err == nil && (isLastAttempt || result.advances()):
			return Response{Status: http.StatusOK, lines: lines}
		case isLastAttempt:
			return handler.retryLater(x, "not_read", fmt.Sprintf("room %s cannot be read now", room))
		}

		if tick.Pause(ctx, readPollInterval) != nil {
			return handler.unavailable(x, "gone") // the client has disconnected
		}
	}
}

// authorizeReader looks up the read token whose secret has the given hash. If the token is valid, it calls fn with the
// state used for the check and returns the token's access; otherwise it returns nil. An error means that this node has
// lost contact with a quorum, so its state may be stale.
func (handler *Handler) authorizeReader(hash string, fn func(state access.State)) (a *access.Access, err error) {
	err = handler.view.Recheck(func(state access.State) error {
		a = access.LookupReadToken(state, hash)
		if a != nil {
			fn(state)
		}
		return nil
	})
	return a, err
}

func (handler *Handler) rejectReadToken(x *Exchange) Response {
	resp := handler.rejectSecret(x)
	resp.text = unknownReadTokenText
	return resp
}

// roomEndsBefore reports whether a room's last sequence is lower than a reader's cursor, and if so returns that
// sequence. It checks three times, because a new stream leader may briefly report an old sequence. An error counts as
// false.
func (handler *Handler) roomEndsBefore(ctx context.Context, room bus.RoomID, cursorSeq uint64) (lastSeq uint64, endsBefore bool) {
	for range 3 {
		_, end, err := handler.recorder.MayReuseSince(ctx, room)
		if err != nil || end >= cursorSeq || tick.Pause(ctx, readPollInterval) != nil {
			return 0, false
		}
		lastSeq = end
	}
	return lastSeq, true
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
// ("hidden") since they were read are left out.
func encodeReadResponse(state access.State, room bus.RoomID, q readQuery, result readResult) *bytes.Buffer {
	roomRecord, _, _ := state.Room(room)
	messages := result.Messages

	// The next cursor follows the last message. Without messages, it stays where it was, or moves past those that have
	// expired.
	nextSeq := max(result.after, result.ExpiredTo) + 1
	cursorTime := result.at
	if n := len(messages); n > 0 {
		nextSeq = messages[n-1].Seq + 1
		cursorTime = messages[n-1].Time
	}
	messages = slices.DeleteFunc(slices.Clone(messages), func(m bus.StoredMessage) bool { return roomRecord.Hidden.Has(m.Seq) })

	out := new(bytes.Buffer)
	encoder := json.NewEncoder(out)
	encoder.SetEscapeHTML(false)
	if result.restored {
		_ = encoder.Encode(restoredLine{result.after + 1})
	} else if !q.at.IsZero() && result.advances() && result.Skipped.CountOutside(result.after, result.after+1) == 0 {
		// The reader had got further than the backup that was restored.
		_ = encoder.Encode(restoredLine{result.Skipped.NextOutside(result.after)})
	}

	if missing := countMissing(roomRecord, q, result, nextSeq, len(messages)); missing.Missing > 0 {
		_ = encoder.Encode(missing)
	}

	for _, m := range messages {
		senderName, hookName := nameSender(state, room, m.Sender)
		_ = encoder.Encode(m.ToReceived(room, senderName, hookName, m.Seq+1)) // can't fail, because any embedded JSON is valid
	}

	cursor := cursorLine{Next: nextSeq}
	if q.includeTime {
		cursor.At = new("")
		if !cursorTime.IsZero() {
			*cursor.At = cursorTime.UTC().Format(time.RFC3339Nano)
		}
	}
	if q.warnInBody {
		cursor.Warning = q.warning
	}
	_ = encoder.Encode(cursor)
	return out
}

// handleReadPreflight responds to the CORS preflight for GET /read, in which a browser asks whether a page may send a
// read token. originErr says why it may not, or is nil.
func handleReadPreflight(x *Exchange, originErr error) Response {
	if originErr != nil {
		x.Reason = "origin"
		return Response{Status: http.StatusForbidden, text: health.ErrorWithHint(originErr)}
	}
	x.Writer.Header().Set("Access-Control-Allow-Methods", http.MethodGet)
	x.Writer.Header().Set("Access-Control-Allow-Headers", "Authorization")
	x.Writer.Header().Set("Access-Control-Max-Age", "600")
	return Response{Status: http.StatusNoContent}
}

// allowCrossOrigin sets the CORS headers that let a web page read the response. It returns an error instead if the
// request doesn't come from a page whose origin is allowed.
func allowCrossOrigin(x *Exchange) error {
	if err := x.Gate.CheckOrigin(); err != nil {
		return err
	}
	x.Writer.Header().Set("Access-Control-Allow-Origin", x.Request.Header.Get("Origin"))
	x.Writer.Header().Set("Access-Control-Expose-Headers", "Retry-After, "+warningHeader)
	x.Writer.Header().Set("Vary", "Origin")
	return nil
}

// countMissing counts the messages that a reader misses as its cursor moves to nextSeq, given how many were returned.
// Lost counts those that the cluster has lost. Missing is the total, which can also include expired ones.
func countMissing(roomRecord bus.Room, q readQuery, result readResult, nextSeq uint64, returned int) missingLine {
	var missing missingLine
	for _, gap := range result.Lost {
		if gap.Last < nextSeq { // later gaps are reported when the cursor reaches them
			missing.Lost += gap.Last - gap.First + 1
		}
	}

	// Expired messages count only if the reader gave a cursor. They don't count in state rooms and job rooms
	// (IsSparse), where a gap is only a replaced value or a finished job.
	missing.Missing = missing.Lost
	if q.hasCursor && !roomRecord.Retention.IsSparse() {
		// Take all sequences that the cursor moves past, and subtract those that were returned, deleted or skipped. For
		// example, it moves from after 10 to after 20. With 6 messages returned and 1 deleted, 3 are missing.
		missing.Missing = roomRecord.Hidden.Union(result.Skipped).CountOutside(result.after+1, nextSeq-1) - uint64(returned)
	}
	return missing
}

// nameSender returns the username of a sender who has a membership in room. For one of the room's webhooks it also
// returns the hook's name. Any other sender stays unnamed.
func nameSender(state access.State, room bus.RoomID, sender bus.UserKey) (bus.Handle, bus.HookName) {
	u, _, _ := state.User(sender)
	if _, _, isMember := state.Membership(room, sender); isMember {
		return u.Handle, ""
	}
	if u.Kind().IsHook() && u.Hook.Room == room {
		return u.Handle, u.Hook.Name
	}
	return "", ""
}
