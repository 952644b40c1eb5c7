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
	within = 10 * time.Second // limit for one notification
	// replayWindow is how far back Listen requests button presses. ntfy keeps them for 12 hours.
	remembered = "24h"
	// idleTimeout is longer than the server's keepalive interval of 45 s.
	alive = 2 * time.Minute

	mostRedirects = 10
)

// Server is an ntfy server. It is safe for concurrent use.
type Server struct {
	URL    *url.URL // may include credentials: user and password, or a token as the password
	Secret []byte
}

// Notification is a push notification. It replaces the recipient's earlier notification with the same Name.
type Note struct {
	To     bus.Handle
	Name   string
	Title  string
	Text   string
	Rings  bool   // ring at the highest priority; otherwise update silently
	Button string // token that the acknowledge button posts; empty: no button
}

// ButtonPress is a press of a notification's acknowledge button.
type Press struct {
	By     bus.Handle // the user whose topic received the press
	Button string
}

// Parse parses the URL of a server.
func Parse(s string) (*url.URL, error) {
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

var lower = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

func (s *Server) topic(purpose string, who bus.Handle) string {
	return "ub" + lower.EncodeToString(s.mac(purpose, string(who))[:16])
}

// topicURL returns the URL of a topic without the server's credentials, for use by a phone.
func (s *Server) address(topic string) *url.URL {
	u := *s.URL
	u.User, u.Path = nil, u.Path+"/"+topic
	return &u
}

// Link returns the link by which the ntfy app of a person subscribes, and the same address for a
// browser.
func (s *Server) Link(who bus.Handle) (link, page string) {
	u := s.address(s.topic("hears", who))
	page = u.String()
	if u.Scheme == "http" {
		u.RawQuery = "secure=false"
	}
	u.Scheme = "ntfy"
	return u.String(), page
}

// SignButton returns a button token that binds a payload to a user, a room and an expiry time. A stolen token
// can do nothing but submit that payload.
func (s *Server) Sign(room bus.RoomID, who bus.Handle, says string, until time.Time) string {
	text := fmt.Sprintf("%s.%s.%d", says, who, until.Unix())
	return text + "." + hex.EncodeToString(s.mac("says", string(room), text)[:16])
}

// VerifyButton returns the payload of a button press, and whether its token is unexpired and valid for this room
// and user.
func (s *Server) Said(room bus.RoomID, p Press, now time.Time) (says string, ok bool) {
	says, _, _ = strings.Cut(p.Button, ".")
	var until int64
	if part := strings.Split(p.Button, "."); len(part) == 4 {
		_, _ = fmt.Sscan(part[2], &until)
	}
	valid := hmac.Equal([]byte(s.Sign(room, p.By, says, time.Unix(until, 0))), []byte(p.Button))
	return says, valid && now.Unix() <= until
}

// Notify sends a notification.
func (s *Server) Notify(ctx context.Context, n Note) error {
	message := map[string]any{"topic": s.topic("hears", n.To), "sequence_id": n.Name, "title": n.Title, "message": n.Text, "priority": 2}
	if n.Rings {
		message["priority"] = 5
	}
	if n.Button != "" {
		message["actions"] = []map[string]any{{
			"action": "http", "label": "I have it", "method": http.MethodPost, "clear": true,
			"url": s.address(s.topic("says", n.To)).String(), "body": n.Button,
		}}
	}
	body, err := json.Marshal(message)
	if err != nil {
		return bus.E(bus.Internal, "encode a notification: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	answer, err := s.ask(ctx, http.MethodPost, "/", bytes.NewReader(body))
	if err == nil {
		err = answer.Close()
	}
	return err
}

func (s *Server) ask(ctx context.Context, method, path string, body io.Reader) (io.ReadCloser, error) {
	to := *s.URL
	to.Path, to.RawQuery, _ = strings.Cut(to.Path+path, "?")
	r, err := http.NewRequestWithContext(ctx, method, to.String(), body)
	if err != nil {
		return nil, bus.E(bus.Internal, "ask the ntfy server: %w", err)
	}
	client := http.Client{CheckRedirect: func(next *http.Request, before []*http.Request) error {
		if next.Method != method || len(before) >= mostRedirects { // a redirect that changes the method drops the notification, and still returns 200
			return http.ErrUseLastResponse
		}
		return nil
	}}
	answer, err := client.Do(r)
	if err != nil {
		return nil, bus.E(bus.Unavailable, "the ntfy server does not answer: %w", hideTopic(err))
	}
	if answer.StatusCode != http.StatusOK {
		defer answer.Body.Close() //nolint:errcheck // it is read only
		if to, err := answer.Location(); err == nil {
			return nil, bus.E(bus.Unavailable, "the ntfy server redirects to %s://%s: use that address", to.Scheme, to.Host)
		}
		var why struct{ Error string }
		_ = json.NewDecoder(io.LimitReader(answer.Body, 4096)).Decode(&why)
		return nil, bus.E(bus.Unavailable, "the ntfy server answers %s: %s", answer.Status, cmp.Or(why.Error, "no reason"))
	}
	return answer.Body, nil
}

// hideTopic removes the URL, which holds topics and a password, from an error of net/http.
func hideTopic(err error) error {
	if e := new(url.Error); errors.As(err, &e) {
		return e.Err
	}
	return err
}

// Listen calls pressed for each button press by these users, including those within replayWindow, until the
// connection ends.
func (s *Server) Listen(ctx context.Context, people []bus.Handle, pressed func(Press)) error {
	if len(people) == 0 {
		<-ctx.Done()
		return ctx.Err()
	}
	of, topics := map[string]bus.Handle{}, []string{}
	for _, who := range people {
		topic := s.topic("says", who)
		of[topic], topics = who, append(topics, topic)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	silent := time.AfterFunc(alive, cancel) // detects a dead connection
	defer silent.Stop()
	answer, err := s.ask(ctx, http.MethodGet, "/"+strings.Join(topics, ",")+"/json?since="+remembered, nil)
	if err != nil {
		return err
	}
	defer answer.Close() //nolint:errcheck // it is read only
	for lines := bufio.NewScanner(answer); lines.Scan(); silent.Reset(alive) {
		var m struct{ Event, Topic, Message string }
		if json.Unmarshal(lines.Bytes(), &m) == nil && m.Event == "message" && of[m.Topic] != "" {
			pressed(Press{of[m.Topic], strings.TrimSpace(m.Message)})
		}
	}
	return bus.E(bus.Unavailable, "the ntfy server has closed the connection")
}
