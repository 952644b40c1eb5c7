// Package ntfy sends push notifications to phones through an ntfy server, and reports when someone presses a
// notification's acknowledge button. Phones connect only to the ntfy server, never to unibus.
//
// Each user has two unguessable ntfy topics: one for notifications and one for button presses. The topic names are
// derived from a secret, so any host with that secret can compute them without storing anything.
package ntfy

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base32"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
)

const (
	notifyTimeout = 10 * time.Second // limit for one notification
	// replayWindow is how far back Listen requests button presses. ntfy keeps them for 12 hours.
	replayWindow = "24h"
	// idleTimeout is longer than the server's keepalive interval of 45 s.
	idleTimeout = 2 * time.Minute

	maxRedirects = 10
	// Size limits for ntfy. The server rejects requests larger than 8,192 bytes, and turns a text of 4,096 bytes into an
	// attachment.
	maxRequestBytes, maxTextBytes = 8000, 4000

	prioritySilent, priorityUrgent = 2, 5
)

// Server is an ntfy server. It is safe for concurrent use.
type Server struct {
	URL    *url.URL // may include credentials: user and password, or a token as the password
	Secret []byte
}

// Notification is a push notification. It replaces the recipient's earlier notification with the same ID.
type Notification struct {
	To bus.Handle
	// ID identifies the notification with up to 64 letters, digits and hyphens. Each page needs a new ID, because Android
	// plays no sound when a notification replaces one that is still visible.
	ID     string
	Title  string
	Text   string
	Urgent bool   // ring at the highest priority; otherwise arrive silently
	Button string // token that the button posts; empty: no button
	Label  string // of the button
	Link   string // what a second button opens; empty: there is none
}

// ButtonPress is a press of a notification's acknowledge button.
type ButtonPress struct {
	By     bus.Handle // the user whose topic received the press
	Button string
}

// ParseURL parses the URL of a server. Its errors never quote the URL, which may contain a password.
func ParseURL(s string) (*url.URL, error) {
	u, err := url.Parse(s)
	// An unescaped / ? or # ends the host, so the rest of the password would be taken for the path, and printed.
	isMisparsed := err != nil || strings.Contains(u.EscapedPath()+u.RawQuery+u.Fragment, "@")
	if strings.Contains(s, "@") && isMisparsed {
		return nil, bus.E(bus.Invalid, "the password in the ntfy URL contains a reserved character such as / ? # or %%: set NTFY_USER "+
			"and NTFY_PASSWORD in the --env-file instead")
	}
	if err != nil || !slices.Contains([]string{"http", "https"}, u.Scheme) || u.Host == "" || u.RawQuery+u.Fragment != "" {
		return nil, bus.E(bus.Invalid, "invalid ntfy address: it must look like https://ntfy.example.org")
	}
	u.Path = strings.TrimRight(u.Path, "/")
	return u, nil
}

func (s *Server) mac(words ...string) []byte {
	mac := hmac.New(sha256.New, s.Secret)
	_, _ = mac.Write([]byte(strings.Join(words, "\x00"))) // never fails
	return mac.Sum(nil)
}

var lowerBase32 = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

func (s *Server) topic(purpose string, user bus.Handle) string {
	return "ub" + lowerBase32.EncodeToString(s.mac(purpose, string(user))[:16])
}

// topicURL returns the URL of a topic without the server's credentials, for use by a phone.
func (s *Server) topicURL(topic string) *url.URL {
	u := *s.URL
	u.User = nil
	u.Path = u.Path + "/" + topic
	return &u
}

// SubscribeLinks returns the ntfy:// link with which the user's ntfy app subscribes to their notifications, and the equivalent
// URL for a browser.
func (s *Server) SubscribeLinks(user bus.Handle) (link, page string) {
	u := s.topicURL(s.topic("hears", user))
	page = u.String()
	if u.Scheme == "http" {
		u.RawQuery = "secure=false"
	}
	u.Scheme = "ntfy"
	return u.String(), page
}

// SignButton returns a signed token for a notification's button, which binds payload to a user, a room and an expiry time. A
// stolen token can do nothing but submit that payload.
func (s *Server) SignButton(room bus.RoomID, user bus.Handle, payload string, until time.Time) string {
	text := fmt.Sprintf("%s.%s.%d", payload, user, until.Unix())
	return text + "." + hex.EncodeToString(s.mac("says", string(room), text)[:16])
}

// VerifyButton returns the payload of a button press, and whether its token is unexpired and valid for this room
// and user.
func (s *Server) VerifyButton(room bus.RoomID, p ButtonPress, now time.Time) (payload string, ok bool) {
	payload, _, _ = strings.Cut(p.Button, ".")
	until := ButtonExpiry(p.Button)
	valid := hmac.Equal([]byte(s.SignButton(room, p.By, payload, until)), []byte(p.Button))
	return payload, valid && now.Unix() <= until.Unix()
}

// ButtonExpiry returns the time until which a token is valid. It does not verify the token.
func ButtonExpiry(token string) time.Time {
	var until int64
	if part := strings.Split(token, "."); len(part) == 4 {
		until, _ = strconv.ParseInt(part[2], 10, 64)
	}
	return time.Unix(until, 0)
}

// PhoneID identifies a user's subscription without revealing its topic. It changes with the server and the secret.
func (s *Server) PhoneID(user bus.Handle) string {
	return hex.EncodeToString(s.mac("phone", s.URL.Host+s.URL.Path, string(user))[:8])
}

// Notify sends a notification. A nil error means that the ntfy server has accepted it, not that any phone is subscribed.
func (s *Server) Notify(ctx context.Context, n Notification) error {
	body, err := s.encode(n)
	const shortTitleBytes = 200
	isTooLong := func() bool { return len(body) > maxRequestBytes || len(n.Text) > maxTextBytes }
	// The server refuses what is too long, and a shorter page is better than none.
	for err == nil && isTooLong() && n.Text != "" {
		n.Link = ""
		n.Title = bus.Truncate(n.Title, shortTitleBytes)
		n.Text = bus.Truncate(n.Text, len(n.Text)*3/4)
		body, err = s.encode(n)
	}
	if err != nil {
		return bus.E(bus.Internal, "cannot encode a notification: %w", err)
	}
	return s.send(ctx, http.MethodPost, "/", body)
}

func (s *Server) encode(n Notification) ([]byte, error) {
	message := map[string]any{
		"topic": s.topic("hears", n.To), "sequence_id": n.ID, "title": n.Title, "message": n.Text,
		"priority": prioritySilent,
	}
	if n.Urgent {
		message["priority"] = priorityUrgent
	}
	var actions []map[string]any
	if n.Button != "" {
		actions = append(actions, map[string]any{
			"action": "http", "label": n.Label, "method": http.MethodPost, "clear": true,
			"url": s.topicURL(s.topic("says", n.To)).String(), "body": n.Button,
		})
	}
	if n.Link != "" { // not the field click: a tap would also dismiss the notification, with its button
		actions = append(actions, map[string]any{"action": "view", "label": "Open", "url": n.Link})
	}
	if actions != nil {
		message["actions"] = actions
	}
	var body bytes.Buffer
	encoder := json.NewEncoder(&body)
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(message)
	return body.Bytes(), err
}

// Delete removes a notification from a user's phones. ntfy servers older than 2.16 return an error.
func (s *Server) Delete(ctx context.Context, user bus.Handle, id string) error {
	return s.send(ctx, http.MethodDelete, "/"+s.topic("hears", user)+"/"+id, nil)
}

// HasRung reports whether the ntfy server accepted an urgent notification for the user within the last period. It considers
// only notifications whose ID starts with prefix and that no silent notification has replaced.
func (s *Server) HasRung(ctx context.Context, user bus.Handle, prefix string, period time.Duration) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, notifyTimeout)
	defer cancel()
	path := fmt.Sprintf("/%s/json?poll=1&since=%ds", s.topic("hears", user), int(period.Seconds()))
	resp, err := s.doRequest(ctx, http.MethodGet, path, nil)
	if err != nil {
		return false, err
	}
	defer resp.Close() //nolint:errcheck // it is read only
	urgent := map[string]bool{}
	for lines := bufio.NewScanner(resp); lines.Scan(); {
		var m struct {
			ID       string `json:"sequence_id"`
			Priority int
		}
		if json.Unmarshal(lines.Bytes(), &m) == nil && m.Priority == priorityUrgent && strings.HasPrefix(m.ID, prefix) {
			urgent[m.ID] = true
		} else {
			delete(urgent, m.ID)
		}
	}
	return len(urgent) > 0, nil
}

// Check verifies that s's credentials may send notifications to the user, and that the user's acknowledge button may post
// without credentials. It publishes nothing and so uses no quota: it sends an invalid priority, which ntfy rejects only after
// checking access.
func (s *Server) Check(ctx context.Context, user bus.Handle) error {
	const query = "?priority=unibus-check"
	err := s.send(ctx, http.MethodPost, "/"+s.topic("hears", user)+query, nil)
	if err != nil && statusOf(err) != http.StatusBadRequest {
		return fmt.Errorf("pages cannot be sent: %w", err)
	}
	phone := Server{URL: s.topicURL(s.topic("says", user))}
	if err := phone.send(ctx, http.MethodPost, query, nil); err != nil && statusOf(err) != http.StatusBadRequest {
		return fmt.Errorf("phones cannot acknowledge without ntfy access everyone 'ub*' write-only: %w", err)
	}
	return nil
}

// statusError is a response other than 200.
type statusError struct {
	code int
	text string
}

func (e *statusError) Error() string { return e.text }

func statusOf(err error) int {
	if e := new(statusError); errors.As(err, &e) {
		return e.code
	}
	return 0
}

// IsLimitReached reports whether the server has refused a request because of a rate limit or quota.
func IsLimitReached(err error) bool { return statusOf(err) == http.StatusTooManyRequests }

// send makes a request, and discards the response.
func (s *Server) send(ctx context.Context, method, path string, body []byte) error {
	ctx, cancel := context.WithTimeout(ctx, notifyTimeout)
	defer cancel()
	resp, err := s.doRequest(ctx, method, path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	_, _ = io.CopyN(io.Discard, resp, 2*maxRequestBytes) // so that the connection is used again
	return resp.Close()
}

func (s *Server) doRequest(ctx context.Context, method, path string, body io.Reader) (io.ReadCloser, error) {
	to := *s.URL
	to.Path, to.RawQuery, _ = strings.Cut(to.Path+path, "?")
	r, err := http.NewRequestWithContext(ctx, method, to.String(), body)
	if err != nil {
		return nil, bus.E(bus.Internal, "request to the ntfy server: %w", redactURL(err))
	}
	client := http.Client{CheckRedirect: func(next *http.Request, before []*http.Request) error {
		// a redirect that changes the method drops the notification, and still returns 200
		if next.Method != method || len(before) >= maxRedirects {
			return http.ErrUseLastResponse
		}
		return nil
	}}
	resp, err := client.Do(r)
	if err != nil {
		return nil, bus.E(bus.Unavailable, "the ntfy server does not answer: %w", redactURL(err))
	}
	if resp.StatusCode != http.StatusOK {
		defer resp.Body.Close() //nolint:errcheck // it is read only
		if to, err := resp.Location(); err == nil {
			return nil, bus.E(bus.Unavailable, "the ntfy server redirects to %s://%s: use that address", to.Scheme, to.Host)
		}
		var why struct{ Error string }
		_ = json.NewDecoder(io.LimitReader(resp.Body, 4096)).Decode(&why)
		return nil, bus.E(bus.Unavailable, "the ntfy server answers %w",
			&statusError{resp.StatusCode, resp.Status + ": " + cmp.Or(why.Error, "no reason")})
	}
	return resp.Body, nil
}

// redactURL strips the request URL from a net/http error, because the URL contains secret topics and a password.
func redactURL(err error) error {
	if e := new(url.Error); errors.As(err, &e) {
		return e.Err
	}
	return err
}

// Listen calls pressed for each button press by these users, including those within replayWindow, until the
// connection ends. It calls opened when the server has accepted the subscription.
func (s *Server) Listen(ctx context.Context, users []bus.Handle, opened func(), pressed func(ButtonPress)) error {
	if len(users) == 0 {
		opened()
		<-ctx.Done()
		return ctx.Err()
	}
	userByTopic := map[string]bus.Handle{}
	topics := []string{}
	for _, user := range users {
		topic := s.topic("says", user)
		userByTopic[topic] = user
		topics = append(topics, topic)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	idleTimer := time.AfterFunc(idleTimeout, cancel) // detects a dead connection
	defer idleTimer.Stop()
	resp, err := s.doRequest(ctx, http.MethodGet, "/"+strings.Join(topics, ",")+"/json?since="+replayWindow, nil)
	if err != nil {
		return err
	}
	defer resp.Close() //nolint:errcheck // it is read only
	opened()
	for lines := bufio.NewScanner(resp); lines.Scan(); idleTimer.Reset(idleTimeout) {
		var m struct{ Event, Topic, Message string }
		if json.Unmarshal(lines.Bytes(), &m) == nil && m.Event == "message" && userByTopic[m.Topic] != "" {
			pressed(ButtonPress{userByTopic[m.Topic], strings.TrimSpace(m.Message)})
		}
	}
	return bus.E(bus.Unavailable, "the ntfy server has closed the connection")
}
