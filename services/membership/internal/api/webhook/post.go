package webhook

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/hook"
	"unibus.internal/services/membership/internal/api/throttle"
	"unibus.internal/services/membership/internal/rooms/recorder"
)

const (
	PostPath = "/hooks"
	// maxHookBodySize is the size limit for a webhook body, both before and after decompression. A body larger than
	// largeHookBodySize must acquire the largeBodies semaphore before it is read.
	maxHookBodySize   = 2 << 20
	largeHookBodySize = 64 << 10
	// maxConcurrentParses bounds the memory for parsing bodies.
	maxConcurrentParses = 2
	// parseWaitTimeout is how long a body may wait for a free parser slot.
	parseWaitTimeout = time.Second
	// expiryWarningPeriod is how long before a hook expires its messages carry a warning. A short-lived
	// hook warns during the last tenth of its lifetime.
	expiryWarningPeriod = 14 * 24 * time.Hour
)

// unknownHookText is the response to every invalid secret.
const unknownHookText = "no such hook, or it has expired or was revoked: see unibusctl hook list"

// Handler serves webhooks, for applications that know nothing of unibus and cannot sign requests. The hook's
// secret authenticates them. Such applications interpret HTTP status codes loosely: 503 is the only status that all of
// them retry. So every failure that may be temporary gets a 503 without a body. A 4xx response has a text body, because
// some applications log it.
type Handler struct {
	view        *lease.View
	store       *change.Store
	now         func() time.Time
	recorder    *recorder.Recorder
	inFlight    *throttle.Semaphore // separate from the members' limit, so that the owner of a busy hook can still revoke it
	largeBodies *throttle.Semaphore
	parseSem    chan struct{}       // held while a document is parsed, because that takes many times its size in memory
	longPolls   *throttle.Semaphore // readers that wait for messages, per hook: see handleRead
	shortPolls  *throttle.Semaphore // all other readers, per hook creator
	stopping    chan struct{}       // closed when the server stops, so that nobody waits any longer

	warned map[string]bool // expiry warnings already handled; only WarnExpiringHooks uses it
}

var unavailableResponse = Response{Status: http.StatusServiceUnavailable}

// HandlesPath reports whether a request for path belongs to a Handler.
func HandlesPath(path string) bool {
	return path == PostPath || strings.HasPrefix(path, PostPath+"/") || path == ReadPath
}

// Config configures a Handler.
type Config struct {
	View     *lease.View
	Store    *change.Store
	Recorder *recorder.Recorder
	Now      func() time.Time
	// MaxRequests is the server's limit of requests in flight. Webhooks and readers get fractions of that number, as
	// slots of their own.
	MaxRequests int
	LargeBodies *throttle.Semaphore // held while a large body is read
}

// New returns a Handler. Call its Stop method when the server shuts down.
func New(cfg Config) *Handler {
	share := func(divisor int) int { return max(1, cfg.MaxRequests/divisor) }
	return &Handler{
		view: cfg.View, store: cfg.Store, recorder: cfg.Recorder, now: cfg.Now,
		parseSem:    make(chan struct{}, maxConcurrentParses),
		largeBodies: cfg.LargeBodies,
		inFlight:    throttle.NewSemaphore("messages of hooks in flight", share(2), share(4)),
		longPolls:   throttle.NewSemaphore("waiting readers with a read token", share(4), share(16)),
		shortPolls:  throttle.NewSemaphore("reads with a read token in flight", share(4), share(16)),
		stopping:    make(chan struct{}),
		warned:      map[string]bool{},
	}
}

// Stop releases the readers that are waiting for messages. Call it only once.
func (handler *Handler) Stop() { close(handler.stopping) }

// Serve handles POST /hooks, which stores a message in a room, and GET /read, which reads a room's messages. It sets
// response headers, but leaves sending the response to the caller.
func (handler *Handler) Serve(x *Exchange) Response {
	if x.Request.URL.Path == ReadPath {
		return handler.handleRead(x)
	}
	return handler.handlePost(x)
}

// handlePost serves a webhook POST, which stores the body as a message in the hook's room. It checks the secret before
// buffering any of the body, so that unauthenticated clients use no memory. Every invalid secret gets the same response
// and costs one map lookup. The string passed to handler.unavailable is the reason for its 503 response.
func (handler *Handler) handlePost(x *Exchange) Response {
	if x.Request.Method != http.MethodPost {
		x.Writer.Header().Set("Allow", http.MethodPost)
		return Response{Status: http.StatusMethodNotAllowed, text: "a hook takes POST"}
	}
	if !x.Gate.AllowAddress() {
		return handler.unavailable(x, "rate_address")
	}

	// Look up the hook. Recheck fails if this node's copy of the access data may be stale.
	var hookAccess *access.Access
	var signature *signedBody
	if err := handler.view.Recheck(func(state access.State) error {
		hookAccess, signature = authenticateHook(state, x.Request)
		return nil
	}); err != nil {
		return handler.unavailable(x, "no_lease")
	}
	if hookAccess == nil {
		return handler.rejectSecret(x)
	}

	topic := hookAccess.User.Hook.Topic
	if t := x.Request.URL.Query().Get("topic"); t != "" {
		var err error
		if topic, err = bus.ParseTopic(t); err != nil {
			return Response{Status: http.StatusBadRequest, text: err.Error()}
		}
	}

	// A signed request is authenticated only once its whole body has been read. signature wraps the body, and hashes it
	// while ingestMessage reads it.
	if signature != nil {
		x.Request.Body = signature
	} else {
		x.Gate.MarkAuthenticated(hookAccess.User.Key)
	}
	return handler.ingestMessage(x, hookAccess, topic)
}

// authenticateHook returns the access of the webhook that the request identifies, or nil if it has no valid
// credentials. A request carries either the hook's secret, or only the hook's public username and a signature of the
// body. In the second case, the returned signedBody must be verified before the message is accepted.
func authenticateHook(state access.State, r *http.Request) (*access.Access, *signedBody) {
	secret := requestSecret(r)
	hash := record.HashHookSecret(secret)
	if bySecret := state.HookBySecret(hash); bySecret.MayPostWithSecret(hash, state.Now) { // false if bySecret is nil
		return bySecret, nil
	}

	// It isn't a secret, so try it as the username of a hook that accepts signatures.
	byName := state.SignedHook(bus.Handle(secret))
	if byName == nil || !byName.MayPublish(byName.User.Hook.Room, state.Now) {
		return nil, nil
	}
	if body := newSignedBody(r, byName.User.Hook, state.Now); body != nil {
		return byName, body
	}
	return nil, nil
}

func (handler *Handler) rejectSecret(x *Exchange) Response {
	x.Gate.CountRejectedSecret()
	x.Reason = "hook"
	return Response{Status: http.StatusNotFound, text: unknownHookText}
}

// unavailable returns a 503 response without a body, and explains reason in a header.
func (handler *Handler) unavailable(x *Exchange, reason string) Response {
	x.Reason = reason
	x.Writer.Header().Set(reasonHeader, cmp.Or(reasonTexts[reason], reason))
	return unavailableResponse
}

// reasonHeader is the response header that gives the cause of a webhook's 503. The response has no body, because curl
// --retry does not always retry a response with one.
const reasonHeader = "Unibus-Reason"

var reasonTexts = map[string]string{
	"rate_address": "too many requests from this address",
	"no_lease":     "this node has no quorum",
	"concurrency":  "too many requests at once",
	"body":         "the request body was incomplete or arrived too slowly",
}

// requestSecret returns the secret in the path or in a header; "" if there is none.
func requestSecret(r *http.Request) string {
	return cmp.Or(strings.Trim(strings.TrimPrefix(r.URL.Path, PostPath), "/\r\n"), headerSecret(r))
}

// headerSecret returns the hook secret from the request headers, or "". It accepts a bearer token. For applications
// that cannot send one, it also accepts a basic auth password or X-Gitlab-Token.
func headerSecret(r *http.Request) string {
	if secret := r.Header.Get("X-Gitlab-Token"); secret != "" {
		return secret
	}
	if _, secret, ok := r.BasicAuth(); ok {
		return strings.TrimSpace(secret) // a password from a file keeps its final line feed inside the base64
	}
	kind, secret, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if !strings.EqualFold(kind, "bearer") {
		return ""
	}
	return strings.TrimSpace(secret)
}

// ingestMessage reads a webhook's body and stores it as a message in the hook's room.
//
// It needs up to four kinds of slot, and answers "unavailable" if it doesn't get one: one for a large body, one while
// it reads the body, one (in flight) for the rest of the work, and one while it parses. The first and the third are
// charged to the hook's creator, or to the hook itself if the request is signed or the creator has no user key.
func (handler *Handler) ingestMessage(x *Exchange, hookAccess *access.Access, topic string) Response {
	signature, _ := x.Request.Body.(*signedBody) // nil if a secret has authenticated the request

	// Charge the creator's current key, so that hooks created under an earlier key share the same slots. A signed
	// request isn't verified yet, and must not use the creator's slots.
	rateKey := hookAccess.User.Key
	if creator, err := bus.ParseUserKey(hookAccess.User.CreatedBy); err == nil && signature == nil {
		rateKey = handler.view.State().Person(creator).Key
	}

	// Read the body.
	if n := x.Request.ContentLength; n < 0 || n > largeHookBodySize {
		release, err := handler.largeBodies.Acquire(rateKey)
		if err != nil {
			return handler.unavailable(x, "concurrency")
		}
		defer release()
	}
	releaseReader, err := x.Gate.AcquireBodyReader()
	if err != nil {
		return handler.unavailable(x, "concurrency")
	}
	received, err := readHookBody(x.Request.Header, x.Request.Body)
	releaseReader()
	if err != nil {
		return handler.unavailable(x, "body")
	}

	// A signature can be verified only now that the whole body has been read. If there is none, a secret has already
	// authenticated the request, and isValid returns true.
	if !signature.isValid() {
		return handler.rejectSecret(x)
	}
	if signature != nil {
		x.Gate.MarkAuthenticated(hookAccess.User.Key)
	}

	releaseInFlight, err := handler.inFlight.Acquire(rateKey)
	if err != nil {
		return handler.unavailable(x, "concurrency")
	}
	defer releaseInFlight()

	envelope := recorder.Message{Sender: hookAccess.User.Key, RateKey: rateKey, Topic: topic}
	return handler.storeBody(x, hookAccess.User, envelope, received)
}

// storeBody turns the body that the webhook hookUser has sent into a message, and stores it with the sender and topic of
// envelope.
func (handler *Handler) storeBody(x *Exchange, hookUser record.User, envelope recorder.Message, received hookBody) Response {
	body, err := received.text(x.Request.Header)
	if errors.Is(err, errHookBodyTooLarge) {
		return handler.rejectOversized(x, hookUser, envelope, received.oversizedAlert, err.Error())
	}
	if err != nil {
		return Response{Status: http.StatusBadRequest, text: err.Error()}
	}
	if len(body) == 0 {
		return Response{Status: http.StatusBadRequest, text: "the message is empty"}
	}
	parsed, ok := handler.parseMessage(x.Request.Context(), envelope.Topic, body, hookUser.Hook.Template)
	if !ok {
		return handler.unavailable(x, "concurrency")
	}

	response := handler.storeMessage(x, hookUser, envelope, parsed)
	if response.Status == http.StatusRequestEntityTooLarge {
		return handler.rejectOversized(x, hookUser, envelope, hook.ReadOversized(bytes.NewReader(body)), response.text)
	}
	return response
}

// storeMessage stores parsed in the room of the webhook hookUser, with the sender and topic of toStore. If the message is
// too large, the response has status 413, and its text is only the cause.
func (handler *Handler) storeMessage(x *Exchange, hookUser record.User, toStore recorder.Message, parsed hook.Message) Response {
	hookConfig := hookUser.Hook

	// Complete the message, and encode it.
	parsed.Text += expiryWarning(hookUser, handler.now())
	room, _, _ := handler.view.State().Room(hookConfig.Room)
	if !parsed.Alerts { // a hook can't tell a retry from a repeated event, so only alerts keep the ID that deduplicates them
		parsed.ID = nuid.Next()
	}
	if hookConfig.ExpectSeconds > 0 { // the hook is expected to send regularly
		parsed = asHeartbeat(parsed, hookConfig.ExpectSeconds, handler.now())
	}
	data, header := encodeHookMessage(parsed)
	if limit := handler.recorder.MaxPayload(room.Retention); len(data) > limit {
		return tooLargeResponse(fmt.Sprintf("the message takes %d bytes, and room %s accepts at most %d", len(data), hookConfig.Room, limit))
	}

	// Many applications send an event only once, so store it even if the sender has disconnected.
	ctx := context.WithoutCancel(x.Request.Context())
	toStore.Header = header
	toStore.Data = data
	result := handler.recorder.PublishWithRetry(ctx, hookConfig.Room, toStore)

	// An alert that fires, is resolved and fires again has the same content as the first time, and so is rejected as a
	// duplicate. Store it under a new ID.
	if result.Duplicate {
		if seq, ok := handler.hasAlertReturned(ctx, hookConfig.Room, toStore, parsed); ok {
			// Build the new ID from the start of the old one and the newest sequence number, so that every sender of
			// this alert derives the same ID. header is the map in toStore, so this changes that message.
			header[protocol.MessageIDHeader] = []string{fmt.Sprintf("%s-%d", parsed.ID[:40], seq)}
			result = handler.recorder.PublishWithRetry(ctx, hookConfig.Room, toStore)
		}
	}

	x.Code = result.Code
	switch {
	case result.Seq != 0:
		return Response{Status: http.StatusOK, ack: &PublishAck{hookConfig.Room, result.Seq, result.Duplicate}}
	case result.Code == bus.Forbidden: // the hook was revoked a moment ago
		return Response{Status: http.StatusNotFound, text: unknownHookText}
	case result.TooLarge:
		return tooLargeResponse(result.Detail)
	case result.Code == bus.Invalid:
		return Response{Status: http.StatusBadRequest, text: result.Detail}
	}
	response := handler.unavailable(x, "not_stored")
	x.Writer.Header().Set(reasonHeader, result.Detail)
	return response
}

func tooLargeResponse(text string) Response {
	return Response{Status: http.StatusRequestEntityTooLarge, text: text}
}

// rejectOversized rejects a message that the room could never store whole. cause gives the limit that it exceeds. If the
// message was a notification of alerts, alert is not nil, and is stored in its place so that somebody is paged.
func (handler *Handler) rejectOversized(
	x *Exchange, hookUser record.User, envelope recorder.Message, alert *hook.Message, cause string,
) Response {
	if alert == nil {
		return tooLargeResponse("nothing was stored: " + cause + ". Send smaller messages")
	}

	// After a temporary failure, the sender must get the status that makes it retry.
	if response := handler.storeMessage(x, hookUser, envelope, *alert); response.Status != http.StatusOK {
		return response
	}
	return tooLargeResponse("the notification was not stored: " + cause +
		". The alert AlertsOmitted stands for it. In Alertmanager, set max_alerts: 300")
}

// hasAlertReturned reports whether the alert m, which the stream rejected as a duplicate, is really a return to an
// earlier state, such as firing again after being resolved. The alert must then be stored again. sent is m in its
// published form, and supplies the sender and topic. seq is the sequence number of the hook's newest message on that
// topic.
func (handler *Handler) hasAlertReturned(ctx context.Context, room bus.RoomID, sent recorder.Message, m hook.Message) (seq uint64, ok bool) {
	last, err := handler.recorder.LastMessage(ctx, room, sent.Sender, sent.Topic)
	if err != nil {
		return 0, false
	}

	// A stored message also contains the JSON document that the sender posted. Compare the newest with m's.
	_, lastDocument := bus.SplitOriginal(last.Header.Get(bus.OriginalHeader), last.Data)
	return last.Sequence, hook.Returned(lastDocument, m.Original)
}

// asHeartbeat adapts a message for a hook that raises an alert after expectSeconds of silence. Only a stored message
// shows that the sender is alive, so the message ID is changed to deduplicate repeats only within a quarter of that
// interval. Watchdog alerts, which always fire, are left out of the message's alert report.
func asHeartbeat(m hook.Message, expectSeconds int64, now time.Time) hook.Message {
	if quarter := max(1, expectSeconds/4); m.Alerts && quarter < int64(bus.DuplicateWindow/time.Second) {
		m.ID = fmt.Sprintf("%s.%d", m.ID[:48], now.Unix()/quarter)
	}
	return m.WithoutWatchdog()
}

// encodeHookMessage returns the payload and the headers with which a webhook's message is stored. The headers also
// summarize the message's alerts.
func encodeHookMessage(m hook.Message) (data []byte, header nats.Header) {
	// originalOffset is where the sender's original document starts in data, or 0 if there is none.
	data, originalOffset, alerts := m.Encode()

	header = nats.Header{protocol.MessageIDHeader: {m.ID}}
	if originalOffset > 0 {
		header[bus.OriginalHeader] = []string{strconv.Itoa(originalOffset)}
	}
	if alerts != "" {
		header[hook.AlertsHeader] = []string{alerts}
	}
	return data, header
}

// parseMessage converts a webhook's body to a message, using the hook's text template if it has one. To bound memory
// use, only a few bodies are parsed at a time. It returns false if no parser slot becomes free in time.
func (handler *Handler) parseMessage(ctx context.Context, topic string, body []byte, template string) (hook.Message, bool) {
	ctx, cancel := context.WithTimeout(ctx, parseWaitTimeout)
	defer cancel()
	select {
	case handler.parseSem <- struct{}{}:
		defer func() { <-handler.parseSem }()
	case <-ctx.Done():
		return hook.Message{}, false
	}

	t, err := hook.Parse(template)
	if err != nil {
		t = nil // the template was saved by another release; without it, the message gets the default format
	}
	return hook.Read(topic, body, t), true
}

// expiryWarningStart returns the time from which the webhook user u warns of its expiry: the last tenth of its secret's
// lifetime, but at most expiryWarningPeriod. It returns the zero time if the hook never expires.
func expiryWarningStart(u record.User) time.Time {
	if u.ExpiresAt == nil || len(u.Hook.Secrets) == 0 {
		return time.Time{}
	}
	lifetime := u.ExpiresAt.Sub(u.Hook.Secrets[0].MadeAt)
	return u.ExpiresAt.Add(-min(lifetime/10, expiryWarningPeriod))
}

// expiryWarning returns a line to append to the messages of the webhook user u if it expires soon, and otherwise "".
// Without the warning, the room's members would mistake the expiry for an outage.
func expiryWarning(u record.User, now time.Time) string {
	if from := expiryWarningStart(u); from.IsZero() || now.Before(from) {
		return ""
	}
	// Package hook recognises the line in stored messages by its first words.
	return "\n[this hook expires at " + u.ExpiresAt.UTC().Format(time.RFC3339) + ": " + bus.Command("unibusctl hook renew %s %s",
		u.Hook.Room, u.Hook.Name) + "]"
}

// WarnExpiringHooks warns the rooms of quiet webhooks that are about to expire.
//
// During a period before its expiry, a warning is appended to each of a hook's messages. A hook that sends nothing
// could still expire unnoticed, and then lose an alert. So if it has been quiet for the first half of that period, the
// warning is published as a message of its own.
func (handler *Handler) WarnExpiringHooks(ctx context.Context) {
	state := handler.view.State()
	hooks, _ := state.Hooks(bus.HookQuery{}) // only an unknown user causes an error
	for _, h := range hooks {
		hookAccess, err := state.Access(h.SignPub)
		// Skip hooks that expect regular messages. The warning would count as one, and their silence raises an alert
		// anyway.
		if err != nil || hookAccess == nil || !hookAccess.MayPublish(h.Room, state.Now) || h.ExpectSeconds > 0 {
			continue
		}

		warningStart := expiryWarningStart(hookAccess.User)
		text := expiryWarning(hookAccess.User, state.Now) // "" if the hook never expires, or the period hasn't begun

		// Wait until the time that is left is at most half of the whole period.
		if text == "" || hookAccess.User.ExpiresAt.Sub(state.Now) > hookAccess.User.ExpiresAt.Sub(warningStart)/2 {
			continue
		}

		// The text is made for appending, so drop its leading newline. The callback decides whether the warning is
		// needed: it is if the hook's last message is from before the period.
		handler.publishWarning(ctx, h, fmt.Sprintf("expires-%d", hookAccess.User.ExpiresAt.Unix()), text[1:], func() (bool, error) {
			last, err := handler.recorder.LastMessage(ctx, h.Room, h.SignPub, h.Topic)
			return err == nil && last.Time.Before(warningStart), err
		})
	}
}

// publishWarning publishes text to a hook's room with the hook as sender, provided that isNeeded returns true.
//
// handler.warned remembers the warnings that are settled, so that later calls with the same id do nothing. The id is also
// the message ID, which deduplicates the warning if another node publishes it concurrently.
func (handler *Handler) publishWarning(ctx context.Context, h bus.HookInfo, id, text string, isNeeded func() (bool, error)) {
	warningKey := h.SignPub.Hex() + id
	if handler.warned[warningKey] {
		return
	}

	isOutstanding, err := isNeeded()
	if err == nil && isOutstanding {
		m := recorder.Message{
			Sender: h.SignPub, RateKey: h.SignPub, Topic: h.Topic,
			Header: nats.Header{protocol.MessageIDHeader: {id}}, Data: []byte(text),
		}
		isOutstanding = handler.recorder.Publish(ctx, h.Room, m).Seq == 0 // it stays outstanding if it wasn't stored, which sequence 0 shows
	}

	// The warning is settled if it was unnecessary or has been stored. After any failure, the next call tries again.
	handler.warned[warningKey] = err == nil && !isOutstanding
}
