// Package ntfy sends push notifications to phones, and receives presses of their acknowledge button. The phones
// connect only to an ntfy server, never to unibus.
//
// Each user has two unguessable ntfy topics: one for notifications, and one for button presses. Both are derived
// from a secret, so nothing is stored, and every machine with the secret computes the same topics.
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
)

// Server is an ntfy server. It is safe for concurrent use.
type Server struct {
	URL    *url.URL // may include credentials: user and password, or a token as the password
	Secret []byte
}

// Notification is a push notification. It replaces the recipient's earlier notification with the same Name.
type Notification struct {
	To     bus.Handle
	Name   string
	Title  string
	Text   string
	Urgent bool   // ring at the highest priority; otherwise update silently
	Button string // token that the acknowledge button posts; empty: no button
}

// ButtonPress is a press of a notification's acknowledge button.
type ButtonPress struct {
	By     bus.Handle // the user whose topic received the press
	Button string
}

// ParseURL parses the URL of a server.
func ParseURL(s string) (*url.URL, error) {
	u, err := url.Parse(s)
	if err != nil || u.Scheme != "https" && u.Scheme != "http" || u.Host == "" || u.RawQuery+u.Fragment != "" {
		return nil, bus.E(bus.Invalid, "the address of an ntfy server looks like https://ntfy.example.org")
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
	u.User, u.Path = nil, u.Path+"/"+topic
	return &u
}

// SubscribeLinks returns the link by which the ntfy app of a person subscribes, and the same address for a
// browser.
func (s *Server) SubscribeLinks(user bus.Handle) (link, page string) {
	u := s.topicURL(s.topic("hears", user))
	page = u.String()
	if u.Scheme == "http" {
		u.RawQuery = "secure=false"
	}
	u.Scheme = "ntfy"
	return u.String(), page
}

// SignButton returns a button token that binds a payload to a user, a room and an expiry time. A stolen token
// can do nothing but submit that payload.
func (s *Server) SignButton(room bus.RoomID, user bus.Handle, payload string, until time.Time) string {
	text := fmt.Sprintf("%s.%s.%d", payload, user, until.Unix())
	return text + "." + hex.EncodeToString(s.mac("says", string(room), text)[:16])
}

// VerifyButton returns the payload of a button press, and whether its token is unexpired and valid for this room
// and user.
func (s *Server) VerifyButton(room bus.RoomID, p ButtonPress, now time.Time) (payload string, ok bool) {
	payload, _, _ = strings.Cut(p.Button, ".")
	var until int64
	if part := strings.Split(p.Button, "."); len(part) == 4 {
		_, _ = fmt.Sscan(part[2], &until)
	}
	valid := hmac.Equal([]byte(s.SignButton(room, p.By, payload, time.Unix(until, 0))), []byte(p.Button))
	return payload, valid && now.Unix() <= until
}

// Notify sends a notification.
func (s *Server) Notify(ctx context.Context, n Notification) error {
	message := map[string]any{
		"topic": s.topic("hears", n.To), "sequence_id": n.Name, "title": n.Title, "message": n.Text,
		"priority": 2,
	}
	if n.Urgent {
		message["priority"] = 5
	}
	if n.Button != "" {
		message["actions"] = []map[string]any{{
			"action": "http", "label": "I have it", "method": http.MethodPost, "clear": true,
			"url": s.topicURL(s.topic("says", n.To)).String(), "body": n.Button,
		}}
	}
	body, err := json.Marshal(message)
	if err != nil {
		return bus.E(bus.Internal, "encode a notification: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, notifyTimeout)
	defer cancel()
	resp, err := s.doRequest(ctx, http.MethodPost, "/", bytes.NewReader(body))
	if err == nil {
		err = resp.Close()
	}
	return err
}

func (s *Server) doRequest(ctx context.Context, method, path string, body io.Reader) (io.ReadCloser, error) {
	to := *s.URL
	to.Path, to.RawQuery, _ = strings.Cut(to.Path+path, "?")
	r, err := http.NewRequestWithContext(ctx, method, to.String(), body)
	if err != nil {
		return nil, bus.E(bus.Internal, "ask the ntfy server: %w", err)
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
		return nil, bus.E(bus.Unavailable, "the ntfy server answers %s: %s", resp.Status, cmp.Or(why.Error, "no reason"))
	}
	return resp.Body, nil
}

// redactURL removes the URL, which holds topics and a password, from an error of net/http.
func redactURL(err error) error {
	if e := new(url.Error); errors.As(err, &e) {
		return e.Err
	}
	return err
}

// Listen calls pressed for each button press by these users, including those within replayWindow, until the
// connection ends.
func (s *Server) Listen(ctx context.Context, users []bus.Handle, pressed func(ButtonPress)) error {
	if len(users) == 0 {
		<-ctx.Done()
		return ctx.Err()
	}
	userByTopic, topics := map[string]bus.Handle{}, []string{}
	for _, user := range users {
		topic := s.topic("says", user)
		userByTopic[topic], topics = user, append(topics, topic)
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
	for lines := bufio.NewScanner(resp); lines.Scan(); idleTimer.Reset(idleTimeout) {
		var m struct{ Event, Topic, Message string }
		if json.Unmarshal(lines.Bytes(), &m) == nil && m.Event == "message" && userByTopic[m.Topic] != "" {
			pressed(ButtonPress{userByTopic[m.Topic], strings.TrimSpace(m.Message)})
		}
	}
	return bus.E(bus.Unavailable, "the ntfy server has closed the connection")
}
