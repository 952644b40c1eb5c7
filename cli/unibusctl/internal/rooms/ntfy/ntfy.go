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
	Label  string // text on the acknowledge button
	Link   string // URL that a second button opens; empty: no second button
}

// ButtonPress is a press of a notification's acknowledge button.
type ButtonPress struct {
	By     bus.Handle // the user whose topic received the press
	Button string
}

// ParseURL parses the URL of a server. Its errors never quote the URL, which may contain a password.
func ParseURL(s string) (*url.URL, error) {
	u, err := url.Parse(s)
	// An unescaped / ? or # ends the host, so the rest of the password would be taken for the path, and could be
	// printed.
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

// computeMAC returns the HMAC of words, keyed with the server's secret.
func (s *Server) computeMAC(words ...string) []byte {
	mac := hmac.New(sha256.New, s.Secret)
	_, _ = mac.Write([]byte(strings.Join(words, "\x00"))) // never fails
	return mac.Sum(nil)
}

var lowerBase32 = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// topic derives one of a user's two ntfy topics from the secret. purpose is "hears" for the topic that receives
// notifications, or "says" for the topic to which the user's buttons post.
func (s *Server) topic(purpose string, user bus.Handle) string {
	return "ub" + lowerBase32.EncodeToString(s.computeMAC(purpose, string(user))[:16])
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
func (s *Server) SubscribeLinks(user bus.Handle) (appLink, browserURL string) {
	u := s.topicURL(s.topic("hears", user)) // the topic that receives the user's notifications
	browserURL = u.String()

	if u.Scheme == "http" {
		u.RawQuery = "secure=false" // tells the app not to use HTTPS
	}
	u.Scheme = "ntfy"
	return u.String(), browserURL
}

// SignButton returns a signed token for a notification's button, which binds payload to a user, a room and an expiry time. A
// stolen token can do nothing but submit that payload.
func (s *Server) SignButton(room bus.RoomID, user bus.Handle, payload string, until time.Time) string {
	text := fmt.Sprintf("%s.%s.%d", payload, user, until.Unix())
	return text + "." + hex.EncodeToString(s.computeMAC("says", string(room), text)[:16])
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
	if part := strings.Split(token, "."); len(part) == 4 { // PAYLOAD.USER.EXPIRY.MAC
		until, _ = strconv.ParseInt(part[2], 10, 64)
	}
	return time.Unix(until, 0)
}

// PhoneID identifies a user's subscription without revealing its topic. It changes with the server and the secret.
func (s *Server) PhoneID(user bus.Handle) string {
	return hex.EncodeToString(s.computeMAC("phone", s.URL.Host+s.URL.Path, string(user))[:8])
}

// Notify sends a notification, shortening it if necessary. A nil error means that the ntfy server has accepted it, not
// that any phone is subscribed.
func (s *Server) Notify(ctx context.Context, n Notification) error {
	body, err := s.encode(n)

	const shortTitleBytes = 200
	isTooLong := func() bool { return len(body) > maxRequestBytes || len(n.Text) > maxTextBytes }
	// The server rejects a request that is too long, and a shorter page is better than none.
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

// encode returns the JSON request that publishes n to its recipient. Each user has two ntfy topics: "hears" receives
// notifications, and "says" receives button presses.
func (s *Server) encode(n Notification) ([]byte, error) {
	message := map[string]any{
		"topic": s.topic("hears", n.To), "sequence_id": n.ID, "title": n.Title, "message": n.Text,
		"priority": prioritySilent,
	}
	if n.Urgent {
		message["priority"] = priorityUrgent
	}

	// The acknowledge button posts its token (n.Button) to the user's "says" topic, where Listen receives it.
	var actions []map[string]any
	if n.Button != "" {
		actions = append(actions, map[string]any{
			"action": "http", "label": n.Label, "method": http.MethodPost, "clear": true,
			"url": s.topicURL(s.topic("says", n.To)).String(), "body": n.Button,
		})
	}

	// Show the link as a button. With ntfy's "click" field, a tap would also dismiss the notification and its
	// acknowledge button.
	if n.Link != "" {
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

// HasRecentUrgent reports whether the ntfy server accepted an urgent notification for the user within the last period.
// It considers only notifications whose ID starts with prefix. An urgent notification no longer counts once a silent
// one has replaced it.
func (s *Server) HasRecentUrgent(ctx context.Context, user bus.Handle, prefix string, period time.Duration) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, notifyTimeout)
	defer cancel()

	path := fmt.Sprintf("/%s/json?poll=1&since=%ds", s.topic("hears", user), int(period.Seconds())) // the topic that receives the user's notifications
	resp, err := s.doRequest(ctx, http.MethodGet, path, nil)
	if err != nil {
		return false, err
	}
	defer resp.Close() //nolint:errcheck // it is read only

	// The response has one JSON message per line. A later message replaces an earlier one with the same ID.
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

	// Notifications go to the user's "hears" topic. Status 400 means that access was granted.
	err := s.send(ctx, http.MethodPost, "/"+s.topic("hears", user)+query, nil)
	if err != nil && statusOf(err) != http.StatusBadRequest {
		return fmt.Errorf("pages cannot be sent: %w", err)
	}

	// Repeat the test on the "says" topic, to which the button posts, without credentials as a phone would.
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

// IsLimitReached reports whether the server has rejected a request because of a rate limit or quota.
func IsLimitReached(err error) bool { return statusOf(err) == http.StatusTooManyRequests }

// send makes a request, and discards the response.
func (s *Server) send(ctx context.Context, method, path string, body []byte) error {
	ctx, cancel := context.WithTimeout(ctx, notifyTimeout)
	defer cancel()

	resp, err := s.doRequest(ctx, method, path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	_, _ = io.CopyN(io.Discard, resp, 2*maxRequestBytes) // drain the body, so that the connection can be reused
	return resp.Close()
}

// doRequest sends an HTTP request to the ntfy server, and returns the response body if the status is 200. path may
// include a query. Its errors leave out the request URL, which contains secrets.
func (s *Server) doRequest(ctx context.Context, method, path string, body io.Reader) (io.ReadCloser, error) {
	target := *s.URL
	target.Path, target.RawQuery, _ = strings.Cut(target.Path+path, "?")
	req, err := http.NewRequestWithContext(ctx, method, target.String(), body)
	if err != nil {
		return nil, bus.E(bus.Internal, "request to the ntfy server: %w", redactURL(err))
	}

	client := http.Client{CheckRedirect: func(next *http.Request, via []*http.Request) error {
		// A redirect that changes the method would drop the notification and still return 200, so don't follow it.
		if next.Method != method || len(via) >= maxRedirects {
			return http.ErrUseLastResponse
		}
		return nil
	}}
	resp, err := client.Do(req)
	if err != nil {
		return nil, bus.E(bus.Unavailable, "the ntfy server does not answer: %w", redactURL(err))
	}

	if resp.StatusCode != http.StatusOK {
		defer resp.Body.Close() //nolint:errcheck // it is read only
		if location, err := resp.Location(); err == nil {
			return nil, bus.E(bus.Unavailable, "the ntfy server redirects to %s://%s: use that address", location.Scheme, location.Host)
		}
		var errorBody struct{ Error string }
		_ = json.NewDecoder(io.LimitReader(resp.Body, 4096)).Decode(&errorBody) // the reason is optional
		return nil, bus.E(bus.Unavailable, "the ntfy server answers %w",
			&statusError{resp.StatusCode, resp.Status + ": " + cmp.Or(errorBody.Error, "no reason")})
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

// Listen calls onPress for each button press by these users, including those within replayWindow, until the connection
// ends. It calls onOpen when the server has accepted the subscription.
func (s *Server) Listen(ctx context.Context, users []bus.Handle, onOpen func(), onPress func(ButtonPress)) error {
	if len(users) == 0 { // there is no topic to subscribe to
		onOpen()
		<-ctx.Done()
		return ctx.Err()
	}

	userByTopic := map[string]bus.Handle{}
	topics := []string{}
	for _, user := range users {
		topic := s.topic("says", user) // the topic to which the user's buttons post
		userByTopic[topic] = user
		topics = append(topics, topic)
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	idleTimer := time.AfterFunc(idleTimeout, cancel) // detects a dead connection, because the server sends keepalives
	defer idleTimer.Stop()

	resp, err := s.doRequest(ctx, http.MethodGet, "/"+strings.Join(topics, ",")+"/json?since="+replayWindow, nil)
	if err != nil {
		return err
	}
	defer resp.Close() //nolint:errcheck // it is read only
	onOpen()

	for lines := bufio.NewScanner(resp); lines.Scan(); idleTimer.Reset(idleTimeout) { // each line is one JSON event
		var m struct{ Event, Topic, Message string }
		if json.Unmarshal(lines.Bytes(), &m) == nil && m.Event == "message" && userByTopic[m.Topic] != "" {
			onPress(ButtonPress{userByTopic[m.Topic], strings.TrimSpace(m.Message)})
		}
	}
	return bus.E(bus.Unavailable, "the ntfy server has closed the connection")
}
