package ntfy

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
)

// One user's topics reveal nothing about another's, and machines with the same secret derive the same topics.
func TestTopicsArePerUser(t *testing.T) {
	u, err := ParseURL("https://:token@ntfy.example.org/base/")
	if err != nil {
		t.Fatal(err)
	}
	one := &Server{u, []byte("secret")}
	two := &Server{u, []byte("secret")}
	other := &Server{u, []byte("another")}
	seen := map[string]bool{}
	for _, s := range []*Server{one, other} {
		for _, user := range []bus.Handle{"ann", "bob"} {
			link, page := s.SubscribeLinks(user)
			for _, topic := range []string{strings.TrimPrefix(link, "ntfy://ntfy.example.org/base/"), s.topic("says", user)} {
				if seen[topic] || len(topic) != 28 || strings.Contains(topic, "/") {
					t.Errorf("%s of %s", topic, user)
				}
				seen[topic] = true
			}
			if "https"+strings.TrimPrefix(link, "ntfy") != page || strings.Contains(page, "token") {
				t.Errorf("%s and %s", link, page)
			}
		}
	}
	a, _ := one.SubscribeLinks("ann")
	if b, _ := two.SubscribeLinks("ann"); a != b {
		t.Error("two machines of the caller call different phones")
	}
	for _, bad := range []string{"", "ntfy.example.org", "ftp://x", "https://", "https://x/?a=b"} {
		if _, err := ParseURL(bad); bus.CodeOf(err) != bus.Invalid {
			t.Errorf("%q: %v", bad, err)
		}
	}
}

// A button token is valid only for its payload, user and room, and only until it expires.
func TestButtonTokenVerification(t *testing.T) {
	s, now := &Server{Secret: []byte("secret")}, time.Unix(1_800_000_000, 0)
	good := s.SignButton("alerts", "ann", "12-15", now.Add(time.Hour))
	if payload, ok := s.VerifyButton("alerts", ButtonPress{"ann", good}, now); !ok || payload != "12-15" {
		t.Errorf("%q, %t", payload, ok)
	}
	for what, c := range map[string]struct {
		room bus.RoomID
		ButtonPress
		later time.Duration
	}{
		"another room":   {"ops", ButtonPress{"ann", good}, 0},
		"another person": {"alerts", ButtonPress{"bob", good}, 0},
		"too old":        {"alerts", ButtonPress{"ann", good}, 2 * time.Hour},
		"more alerts":    {"alerts", ButtonPress{"ann", strings.Replace(good, "12-15", "12-99", 1)}, 0},
		"a longer time":  {"alerts", ButtonPress{"ann", strings.Replace(good, "180000", "190000", 1)}, 0},
		"another handle": {"alerts", ButtonPress{"bob", strings.Replace(good, "ann", "bob", 1)}, 0},
		"nothing":        {"alerts", ButtonPress{"ann", ""}, 0},
		"dots":           {"alerts", ButtonPress{"ann", "..."}, 0},
		"another secret": {"alerts", ButtonPress{
			"ann",
			(&Server{Secret: []byte("x")}).SignButton("alerts", "ann", "12-15", now.Add(time.Hour)),
		}, 0},
		"a part of a mac": {"alerts", ButtonPress{"ann", good[:len(good)-2]}, 0},
	} {
		if payload, ok := s.VerifyButton(c.room, c.ButtonPress, now.Add(c.later)); ok {
			t.Errorf("%s counts: %s", what, payload)
		}
	}
}

// Notify sends a button, and Listen reports its press with the user. Errors leak no topic or password.
func TestNotifyAndListen(t *testing.T) {
	answers := make(chan string, 1)
	mux := http.NewServeMux()
	mux.HandleFunc("POST /", func(w http.ResponseWriter, r *http.Request) {
		var m struct {
			Topic, Message string
			Priority       int
			Actions        []struct{ URL, Body string }
		}
		if _, password, _ := r.BasicAuth(); json.NewDecoder(r.Body).Decode(&m) != nil || password != "token" ||
			m.Priority != 5 || len(m.Actions) != 1 {
			t.Errorf("%+v", m)
		}
		if m.Message == "refused" {
			w.WriteHeader(http.StatusTooManyRequests)
			_, _ = io.WriteString(w, `{"error":"limit reached"}`)
			return
		}
		u, err := url.Parse(m.Actions[0].URL)
		if err != nil || u.User != nil {
			t.Errorf("the phone gets %s", m.Actions[0].URL)
		}
		answers <- fmt.Sprintf(`{"event":"keepalive"}`+"\n"+`{"event":"message","topic":"other","message":"x"}`+"\n"+`{"event":"message","topic":%q,"message":%q}`+"\n", strings.Trim(u.Path, "/"), m.Actions[0].Body)
	})
	mux.HandleFunc("GET /", func(w http.ResponseWriter, r *http.Request) {
		if strings.Count(r.URL.Path, ",") != 1 || r.URL.Query().Get("since") == "" {
			t.Errorf("asked for %s", r.URL)
		}
		_, _ = io.WriteString(w, <-answers)
	})
	h := httptest.NewServer(mux)
	defer h.Close()
	u, _ := ParseURL(strings.Replace(h.URL, "http://", "http://:token@", 1))
	s := &Server{u, []byte("secret")}
	if err := s.Notify(t.Context(), Notification{
		To: "ann", ID: "alerts", Text: "disk full", Urgent: true,
		Button: "1-1",
	}); err != nil {
		t.Fatal(err)
	}
	var got []ButtonPress
	_ = s.Listen(t.Context(), []bus.Handle{"ann", "bob"}, func() {}, func(p ButtonPress) { got = append(got, p) })
	if len(got) != 1 || got[0] != (ButtonPress{"ann", "1-1"}) {
		t.Errorf("heard: %+v", got)
	}
	if err := s.Notify(t.Context(), Notification{To: "ann", Text: "refused", Urgent: true, Button: "x"}); err == nil ||
		!strings.Contains(err.Error(), "limit reached") {
		t.Error(err)
	}
	h.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	if err := s.Listen(ctx, []bus.Handle{"ann"}, nil, nil); err == nil || strings.Contains(err.Error(), "/ub") ||
		strings.Contains(err.Error(), "token") {
		t.Errorf("the log would show a secret: %v", err)
	}
}

// A redirect that drops the notification is an error, which names the correct address.
func TestRedirectIsAnError(t *testing.T) {
	h := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			http.Redirect(w, r, "/moved", http.StatusMovedPermanently)
		}
	}))
	defer h.Close()
	u, _ := ParseURL(h.URL)
	err := (&Server{u, []byte("secret")}).Notify(t.Context(), Notification{To: "ann", Text: "disk full", Urgent: true})
	if err == nil || !strings.Contains(err.Error(), "redirects to "+h.URL) {
		t.Errorf("somebody counts as called: %v", err)
	}
}

// A password that would end the host is refused by name, and never printed.
func TestPasswordInURL(t *testing.T) {
	for _, password := range []string{"pa#ss", "123/x", "12?34", "100%"} {
		_, err := ParseURL("http://pager:" + password + "@127.0.0.1:2586")
		if err == nil || !strings.Contains(err.Error(), "NTFY_PASSWORD") || strings.Contains(err.Error(), password) {
			t.Errorf("%s: %v", password, err)
		}
	}
	if u, err := ParseURL("http://pager:pa%23ss%40@127.0.0.1:2586"); err != nil || u.User.String() != "pager:pa%23ss%40" {
		t.Errorf("an escaped password: %v", err)
	}
}

// A notification that escaping makes too long for the server is shortened.
func TestNotifyStaysWithinTheLimit(t *testing.T) {
	h := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ContentLength > 8192 || r.ContentLength < 4000 {
			w.WriteHeader(http.StatusRequestEntityTooLarge)
		}
	}))
	defer h.Close()
	u, _ := ParseURL(h.URL)
	if err := (&Server{URL: u}).Notify(t.Context(), Notification{To: "ann", Text: strings.Repeat("\x01", 3000)}); err != nil {
		t.Error(err)
	}
}
