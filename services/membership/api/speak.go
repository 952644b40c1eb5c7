package api

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/hook"
	"unibus.internal/services/membership/recorder"
)

const (
	speakPath = "/hooks"
	// maxSpoken is the largest part of a body, in bytes, that is stored; 2,000 alerts
	// take 1.2 MB. A body of more than largeSpoken bytes needs a place in larges.
	maxSpoken, largeSpoken = 2 << 20, 64 << 10
	// understandWithin is the longest time for which a document waits until it is
	// parsed.
	understandWithin = time.Second
	// soon is the time before the expiry of a hook from which its messages contain a
	// warning. For a hook with a short life it is the last tenth of that.
	soon = 14 * 24 * time.Hour
)

// noHook is the answer to every invalid secret.
const noHook = "no such hook, or it has expired or was revoked: see unibusctl hook list"

// speaker stores the messages of programs that know nothing of unibus and cannot sign.
// The secret of a hook proves that they may send. Such programs do not follow the
// meaning of the HTTP status codes: the only status after which all of them repeat a
// request is 503. So every failure that may be temporary gets a 503 without a body. An
// answer 4xx has a text, because some programs write that into their log.
type speaker struct {
	gate       *gate
	rooms      *recorder.Recorder
	busy       *places // separate from the places of members, so that the owner of a busy hook can still revoke it
	larges     *places
	understand chan struct{} // held while a document is parsed, because that takes many times its size in memory
	waiting    *places       // of readers that wait for messages, by hook: see tell
	polling    *places       // of all other readers, by the creator of the hook
	stopping   chan struct{} // closed when the server stops, so that nobody waits any longer

	told map[string]bool // warnings that need no more look; only WarnOfHooks uses it
}

// spoken is the answer to a program: a text, the place where its message is stored, lines, or
// nothing.
type spoken struct {
	status int
	text   string
	at     *storedAt
	lines  *bytes.Buffer // for a program that reads
}

type storedAt struct {
	Room      bus.RoomID `json:"room"`
	Seq       uint64     `json:"seq"`
	Duplicate bool       `json:"duplicate,omitempty"`
}

var later = spoken{status: http.StatusServiceUnavailable}

func isSpoken(path string) bool {
	return path == speakPath || strings.HasPrefix(path, speakPath+"/") || path == tellPath
}

func (s *speaker) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	// x.route is used in log and metrics, so it is the path without the secret.
	x := &exchange{gate: s.gate, w: w, r: r, id: newID(), start: s.gate.cfg.Now(), from: clientAddress(r, s.gate.cfg.Proxies), route: speakPath}
	defer x.end()
	w.Header().Set("X-Request-Id", x.id)
	answer := s.hear
	if r.URL.Path == tellPath {
		x.route, answer = tellPath, s.tell
	}
	said := answer(x)
	x.discardBody()
	x.status = said.status
	switch {
	case said.lines != nil:
		w.Header().Set("Content-Type", "application/x-ndjson")
		w.Header().Set("Content-Length", strconv.Itoa(said.lines.Len())) // whoever gets less knows it
		w.WriteHeader(said.status)
		_, _ = w.Write(said.lines.Bytes())
	case said.at != nil:
		writeJSON(w, said.status, said.at)
	case said.text != "":
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		w.Header().Set("X-Content-Type-Options", "nosniff")
		w.WriteHeader(said.status)
		_, _ = io.WriteString(w, said.text)
	default:
		w.Header().Set("Content-Length", "0")
		w.WriteHeader(said.status)
	}
}

// hear checks the secret before it keeps any of the body, so that a stranger takes no memory.
// The answer to every invalid secret is the same, and costs one lookup in a table.
func (s *speaker) hear(x *exchange) spoken {
	g := s.gate
	if x.r.Method != http.MethodPost {
		x.w.Header().Set("Allow", http.MethodPost)
		return spoken{status: http.StatusMethodNotAllowed, text: "a hook takes POST"}
	}
	if _, ok := g.addresses.take(budgetOf(x.from), g.cfg.Now()); !ok {
		return s.refused(x, "rate_address")
	}
	var a *access.Access
	var signature *signedBody
	if err := g.cfg.View.Recheck(func(now access.State) error {
		a, signature = proofOf(now, x.r)
		return nil
	}); err != nil {
		return s.refused(x, "no_lease")
	}
	if a == nil {
		return s.unknown(x)
	}
	topic := a.User.Hook.Topic
	if t := x.r.URL.Query().Get("topic"); t != "" {
		var err error
		if topic, err = bus.ParseTopic(t); err != nil {
			return spoken{status: http.StatusBadRequest, text: err.Error()}
		}
	}
	if signature != nil {
		x.r.Body = signature
	} else {
		s.proven(x, a)
	}
	return s.speak(x, a, topic)
}

// proofOf returns the hook whose secret a request has. If the request has only its handle
// and a signature, the message counts when that is verified. It returns nil if the request
// proves nothing.
func proofOf(now access.State, r *http.Request) (*access.Access, *signedBody) {
	secret := secretOf(r)
	hash := bus.HashHookSecret(secret)
	if a := now.SecretOf(hash); a.Speaks(hash, now.Now) {
		return a, nil
	}
	a := now.SignedHook(bus.Handle(secret))
	if a == nil || !a.Writes(a.User.Hook.Room, now.Now) {
		return nil, nil
	}
	if body := newSignedBody(r, a.User.Hook, now.Now); body != nil {
		return a, body
	}
	return nil, nil
}

func (s *speaker) proven(x *exchange, a *access.Access) {
	x.key, x.proven = a.User.Key, true
	if !s.gate.door.proven(x.r.Context(), x.key) {
		x.w.Header().Set("Connection", "close")
	}
}

func (s *speaker) unknown(x *exchange) spoken {
	s.gate.metrics.refused.WithLabelValues("hook").Inc()
	x.reason = "hook"
	return spoken{status: http.StatusNotFound, text: noHook}
}

func (s *speaker) refused(x *exchange, reason string) spoken {
	x.reason = reason
	x.w.Header().Set(reasonHeader, cmp.Or(reasonTexts[reason], reason))
	return later
}

// reasonHeader names the cause of a 503. That answer has no body, because curl --retry does not
// always retry one that has.
const reasonHeader = "Unibus-Reason"

var reasonTexts = map[string]string{
	"rate_address": "too many requests from this address",
	"no_lease":     "this node has no quorum",
	"concurrency":  "too many requests at once",
	"body":         "the body did not arrive completely, or too slowly",
}

// secretOf returns the secret in the path or in a header; "" if there is none.
func secretOf(r *http.Request) string {
	return cmp.Or(strings.Trim(strings.TrimPrefix(r.URL.Path, speakPath), "/"), headerSecret(r))
}

// headerSecret returns the secret in a header. Programs that cannot set the Authorization
// header to a token may offer a password, or their own header.
func headerSecret(r *http.Request) string {
	if secret := r.Header.Get("X-Gitlab-Token"); secret != "" {
		return secret
	}
	if _, secret, ok := r.BasicAuth(); ok {
		return secret
	}
	kind, secret, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if !strings.EqualFold(kind, "bearer") {
		return ""
	}
	return strings.TrimSpace(secret)
}

// speak reads the message and stores it. The places that it needs count for the user
// who has created the hook. As for a signed request, it takes a place in busy only
// after it has read the body.
func (s *speaker) speak(x *exchange, a *access.Access, topic string) spoken {
	signature, _ := x.r.Body.(*signedBody) // nil if a secret has proven the request already
	g, h, pace := s.gate, a.User.Hook, a.User.Key
	if by, err := bus.ParseUserKey(a.User.CreatedBy); err == nil && signature == nil { // who has only the handle takes no place of others
		pace = by
	}
	if n := x.r.ContentLength; n < 0 || n > largeSpoken {
		leave, err := s.larges.take(pace)
		if err != nil {
			return s.refused(x, "concurrency")
		}
		defer leave()
	}
	read, err := g.reading(x)
	if err != nil {
		return s.refused(x, "concurrency")
	}
	received, err := readHookBody(x.r.Header, x.r.Body)
	read()
	if err != nil {
		return s.refused(x, "body")
	}
	if !signature.good() {
		return s.unknown(x)
	}
	if signature != nil {
		s.proven(x, a)
	}
	done, err := s.busy.take(pace)
	if err != nil {
		return s.refused(x, "concurrency")
	}
	defer done()
	body, cut, err := received.text(x.r.Header)
	if err != nil {
		return spoken{status: http.StatusBadRequest, text: err.Error()}
	}
	if len(body) == 0 {
		return spoken{status: http.StatusBadRequest, text: "the message is empty"}
	}
	if cut {
		body = append([]byte("[cut: this is the beginning of a larger document]\n"), body...)
	}
	m, ok := s.read(x.r.Context(), topic, body, h.Template)
	if !ok {
		return s.refused(x, "concurrency")
	}
	m.Text += notice(a.User, g.cfg.Now())
	room, _, _ := g.cfg.View.State().Room(h.Room)
	data, original := m.Payload(s.rooms.Largest(room.Retention))
	if !m.Alerts { // a hook cannot tell a repeated request from a repeated state, so it stores both
		m.ID = nuid.Next()
	}
	header := nats.Header{bus.MessageIDHeader: {m.ID}}
	if original > 0 {
		header[bus.OriginalHeader] = []string{strconv.Itoa(original)}
	}
	// Many programs send an event only once, so it is stored even if they have hung up.
	ctx, speech := context.WithoutCancel(x.r.Context()), recorder.Speech{Sender: a.User.Key, Pace: pace, Topic: topic, Header: header, Data: data}
	stored := s.rooms.SpeakPatiently(ctx, h.Room, speech)
	if stored.Duplicate {
		if last, err := s.rooms.Newest(ctx, h.Room, a.User.Key, topic); err == nil {
			if _, document := bus.SplitOriginal(last.Header.Get(bus.OriginalHeader), last.Data); hook.Returned(document, m.Original) {
				header[bus.MessageIDHeader] = []string{fmt.Sprintf("%s-%d", m.ID[:40], last.Sequence)} // the same for all who repeat it
				stored = s.rooms.SpeakPatiently(ctx, h.Room, speech)
			}
		}
	}
	x.code = stored.Code
	switch {
	case stored.Seq != 0:
		return spoken{status: http.StatusOK, at: &storedAt{h.Room, stored.Seq, stored.Duplicate}}
	case stored.Code == bus.Forbidden: // the hook was revoked a moment ago
		return spoken{status: http.StatusNotFound, text: noHook}
	case stored.Code == bus.Invalid:
		return spoken{status: http.StatusBadRequest, text: stored.Detail}
	}
	answer := s.refused(x, "not_stored")
	x.w.Header().Set(reasonHeader, stored.Detail)
	return answer
}

// read makes a message from a body. Only a few bodies are parsed at the same time. It
// returns false if the turn of this one does not come in time.
func (s *speaker) read(ctx context.Context, topic string, body []byte, template string) (hook.Message, bool) {
	ctx, cancel := context.WithTimeout(ctx, understandWithin)
	defer cancel()
	select {
	case s.understand <- struct{}{}:
		defer func() { <-s.understand }()
	case <-ctx.Done():
		return hook.Message{}, false
	}
	t, err := hook.Parse(template)
	if err != nil {
		t = nil // another build has accepted the template; the message is readable without it
	}
	return hook.Read(topic, body, t), true
}

// warnsFrom returns the time from which a hook warns of its expiry; the zero time if it
// never expires.
func warnsFrom(u bus.User) time.Time {
	if u.ExpiresAt == nil || len(u.Hook.Secrets) == 0 {
		return time.Time{}
	}
	life := u.ExpiresAt.Sub(u.Hook.Secrets[0].MadeAt)
	return u.ExpiresAt.Add(-min(life/10, soon))
}

// notice returns a warning that the hook expires soon; "" if it does not. Without the
// warning the users of the room would take the missing messages for an outage.
func notice(u bus.User, now time.Time) string {
	if from := warnsFrom(u); from.IsZero() || now.Before(from) {
		return ""
	}
	return "\n[this hook expires at " + u.ExpiresAt.UTC().Format(time.RFC3339) + ": " + bus.Command("unibusctl hook renew %s %s", u.Hook.Room, u.Hook.Name) + "]"
}

// WarnOfHooks stores the warning of each hook that expires soon and has sent nothing in
// the first half of the time in which its messages contain the warning. Such a hook may
// be silent until the alert that would be lost.
func (s *Server) WarnOfHooks(ctx context.Context) {
	now := s.spoken.gate.cfg.View.State()
	hooks, _ := now.Hooks(bus.HookQuery{}) // only an unknown user causes an error
	for _, h := range hooks {
		a, err := now.Access(h.SignPub)
		if err != nil || a == nil || !a.Writes(h.Room, now.Now) {
			continue
		}
		from, text := warnsFrom(a.User), notice(a.User, now.Now)
		if text == "" || a.User.ExpiresAt.Sub(now.Now) > a.User.ExpiresAt.Sub(from)/2 {
			continue
		}
		s.spoken.warn(ctx, h, fmt.Sprintf("expires-%d", a.User.ExpiresAt.Unix()), text[1:], func() (bool, error) {
			last, err := s.spoken.rooms.Newest(ctx, h.Room, h.SignPub, h.Topic)
			return err == nil && last.Time.Before(from), err
		})
	}
}

// warn stores a message in the name of a hook, if it is needed. It does so once for each id;
// another node may use the same id at the same time.
func (s *speaker) warn(ctx context.Context, h bus.HookInfo, id, text string, needed func() (bool, error)) {
	told := h.SignPub.Hex() + id
	if s.told[told] {
		return
	}
	need, err := needed()
	if err == nil && need {
		m := recorder.Speech{Sender: h.SignPub, Pace: h.SignPub, Topic: h.Topic, Header: nats.Header{bus.MessageIDHeader: {id}}, Data: []byte(text)}
		need = s.rooms.Speak(ctx, h.Room, m).Seq == 0
	}
	s.told[told] = err == nil && !need
}
