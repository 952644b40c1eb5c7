package external

import (
	"bufio"
	"context"
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
)

// NtfyServer is a running ntfy server. A subscription to one of its topics stands for a phone.
type NtfyServer struct {
	URL string

	t testing.TB
}

// Notification is a notification on a phone.
type Notification struct {
	Message  string `json:"message"`
	Priority int    `json:"priority"`
	Actions  []struct {
		URL  string `json:"url"`
		Body string `json:"body"`
	} `json:"actions"`
	At time.Time `json:"-"` // when it was received
}

// IsUrgent reports whether the notification has the highest priority, which overrides do-not-disturb.
func (n Notification) IsUrgent() bool { return n.Priority == 5 }

// StartNtfy starts a real ntfy server.
func StartNtfy(t testing.TB) NtfyServer {
	t.Helper()
	address, path := cluster.Loopback(cluster.FreePort(t)), Find(t, "ntfy", "")
	Start(t, path, "serve", "--config="+os.DevNull, "--listen-http="+address, "--base-url=http://"+address,
		"--cache-file="+filepath.Join(t.TempDir(), "cache"), "--visitor-request-limit-exempt-hosts=127.0.0.1")
	p := NtfyServer{"http://" + address, t}
	cluster.WaitFor(t, 20*time.Second, "ntfy", func() error { _, err := p.Notifications("none"); return err })
	return p
}

// Notifications returns all notifications of a topic, oldest first.
func (p NtfyServer) Notifications(topic string) (out []Notification, err error) {
	err = p.read(p.t.Context(), topic+"/json?poll=1&since=all", func(n Notification) { out = append(out, n) })
	return out, err
}

// Subscribe calls handler for each new notification of a topic, until ctx ends.
func (p NtfyServer) Subscribe(ctx context.Context, topic string, handler func(Notification)) error {
	return p.read(ctx, topic+"/json", handler)
}

func (p NtfyServer) read(ctx context.Context, path string, handler func(Notification)) error {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, p.URL+"/"+path, nil)
	if err != nil {
		return err
	}
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		return err
	}
	defer resp.Body.Close() //nolint:errcheck // it is only read
	lines := bufio.NewScanner(resp.Body)
	for lines.Scan() {
		var n struct {
			Event string `json:"event"`
			Notification
		}
		if err := json.Unmarshal(lines.Bytes(), &n); err != nil {
			return err
		}
		if n.At = time.Now(); n.Event == "message" {
			handler(n.Notification)
		}
	}
	return lines.Err()
}

// PressButton triggers the action button of a notification, with prefix prepended to the request body.
func (p NtfyServer) PressButton(t testing.TB, n Notification, prefix string) {
	t.Helper()
	if len(n.Actions) != 1 {
		t.Errorf("no button: %+v", n)
		return
	}
	resp, err := http.Post(n.Actions[0].URL, "text/plain", strings.NewReader(prefix+n.Actions[0].Body)) //nolint:noctx // the server is in this test
	if err != nil {
		t.Error(err)
		return
	}
	_ = resp.Body.Close()
}
