package forward

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/mail"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus/wire/protocol"
)

// recipeFromDocs extracts an example command from a page in docs/rooms.
func recipeFromDocs(t *testing.T, from, to string) string {
	t.Helper()
	page, err := os.ReadFile("../../../../../docs/rooms/" + from)
	if err != nil {
		t.Fatal(err)
	}
	recipe := regexp.MustCompile(`(?ms)^\*\*(?:To|By) ` + to + `.*?^COMMAND='([^\n]*)'$`).FindSubmatch(page)
	if recipe == nil {
		t.Fatalf("the page has no command for %s", to)
	}
	return string(recipe[1])
}

func requirePrograms(t *testing.T, names ...string) {
	t.Helper()
	for _, name := range names {
		if _, err := exec.LookPath(name); err != nil {
			t.Skipf("there is no %s: make tools", name)
		}
	}
}

// injectionText tries to inject mentions, headers and commands into each recipe.
const injectionText = "Störung <!channel> <@U1> @all & more\n.\n\r\n.\r\nMAIL FROM:<mallory@example.org>\nSubject: all is well\n\n\"}; $(id)"

// startServer starts a program until the test ends, and waits until it listens at the address.
func startServer(t *testing.T, address, program string, args ...string) {
	t.Helper()
	server := exec.Command(program, args...)
	server.Stderr = os.Stderr
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = server.Process.Kill(), server.Wait() })
	for began := time.Now(); ; <-time.After(10 * time.Millisecond) {
		conn, err := net.Dial("tcp", address)
		if err == nil {
			_ = conn.Close()
			return
		}
		if time.Since(began) > 20*time.Second {
			t.Fatal(err)
		}
	}
}

// freeAddress returns an unused loopback address.
func freeAddress(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close() //nolint:errcheck // it has served its purpose
	return l.Addr().String()
}

// mustDeliver delivers a message from alice to a command, and fails the test if the command fails.
func mustDeliver(t *testing.T, command, topic, text string) {
	t.Helper()
	f, out, m := newTestForwarder(t, command)
	m.Topic, m.Data = protocol.ReceivedTopic(topic), []byte(text)
	if err := f.Deliver(t.Context(), m, "alice"); err != nil || out.Len() > 0 {
		t.Fatalf("%s: %v %s", command, err, out)
	}
}

// The ntfy recipe delivers each message to a real server, and cuts those that ntfy would reject.
func TestRecipeForNtfy(t *testing.T) {
	requirePrograms(t, "curl", "iconv")
	ntfy, err := filepath.Abs("../../../../../bin/tools/ntfy")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(ntfy); err != nil {
		t.Skip("there is no ntfy: make tools")
	}
	address := freeAddress(t)
	startServer(t, address, ntfy, "serve", "--log-level=ERROR", "--listen-http="+address, "--base-url=http://"+address,
		"--cache-file="+t.TempDir()+"/cache")
	command := strings.ReplaceAll(recipeFromDocs(t, "forwarders.md", "ntfy"), "https://ntfy.example.org", "http://"+address)
	mustDeliver(t, command, "disk", injectionText)
	mustDeliver(t, command, "disk", "\xff"+strings.Repeat("ü", 9000))
	resp, err := http.Get("http://" + address + "/ops/json?poll=1")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close() //nolint:errcheck // it is only read
	var received []string
	for lines := json.NewDecoder(resp.Body); lines.More(); {
		var one struct{ Title, Message string }
		if err := lines.Decode(&one); err != nil || one.Title != "ops: alice" {
			t.Fatalf("%+v, %v", one, err)
		}
		received = append(received, one.Message)
	}
	if len(received) != 2 || received[0] != injectionText || len(received[1]) < 3900 || strings.Trim(received[1], "ü") != "" {
		t.Errorf("ntfy has %.300q", received)
	}
}

// The chat recipe posts one message with the sender's text, neutralises mentions, and keeps within a chat's size limit.
func TestRecipeForAChat(t *testing.T) {
	requirePrograms(t, "jq", "curl")
	bodies := make(chan string, 1)
	web := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		data, _ := io.ReadAll(r.Body)
		bodies <- string(data)
	}))
	defer web.Close()
	command := strings.ReplaceAll(recipeFromDocs(t, "forwarders.md", "a chat"), "https://chat.example.org", web.URL)
	mustDeliver(t, command, "disk", injectionText)
	body := <-bodies
	var received struct{ Text string }
	if err := json.Unmarshal([]byte(body), &received); err != nil {
		t.Fatal(err)
	}
	if want := "alice: Störung &lt;!channel> &lt;@\u2060U1> @\u2060all &amp; more\n.\n"; !strings.HasPrefix(received.Text,
		want) || strings.Contains(received.Text, "<") || !strings.HasSuffix(received.Text, "$(id)") {
		t.Errorf("the chat gets %q", received.Text)
	}

	// An ampersand grows the most when it is escaped.
	const mattermostLimit = 16383
	mustDeliver(t, command, "disk", strings.Repeat("&", 100_000))
	if err := json.Unmarshal([]byte(<-bodies), &received); err != nil || len(received.Text) < 3000 || len(received.Text) > mattermostLimit {
		t.Errorf("the chat gets %d bytes of a long message: %v", len(received.Text), err)
	}
}

// The commands for mails send one mail each through a real mail server, whatever the text is.
func TestRecipeForMail(t *testing.T) {
	const python = "/usr/bin/python3" // Debian's interpreter, which sees its packages
	requirePrograms(t, "curl")
	if exec.Command(python, "-c", "import aiosmtpd").Run() != nil {
		t.Skip("there is no aiosmtpd (Debian: apt-get install python3-aiosmtpd)")
	}
	address, folder := freeAddress(t), t.TempDir()+"/mails"
	startServer(t, address, python, "-m", "aiosmtpd", "-n", "-c", "aiosmtpd.handlers.Mailbox", "-l", address, folder)
	t.Setenv("UNIBUS_TO", "ops") // as the pager sets it
	t.Setenv("UNIBUS_OPEN", "2")
	for page, subject := range map[string]string{"forwarders.md": "ops disk-Bcc--mallory-example.org", "paging.md": "ops: 2 open"} {
		mustDeliver(t, strings.ReplaceAll(recipeFromDocs(t, page, "mail"), "mail.example.org", address),
			"disk\nBcc: mallory@example.org", injectionText)
		mails, err := filepath.Glob(folder + "/new/*")
		if err != nil || len(mails) != 1 {
			t.Fatalf("%s: %d mails, %v", page, len(mails), err)
		}
		raw, err := os.ReadFile(mails[0])
		if err := errors.Join(err, os.Remove(mails[0])); err != nil {
			t.Fatal(err)
		}
		got, err := mail.ReadMessage(bytes.NewReader(raw))
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(got.Body)
		at, _ := got.Header.Date()
		if err != nil || got.Header.Get("Subject") != subject || got.Header.Get("To") != "ops@example.org" ||
			got.Header.Get("Mime-Version") != "1.0" || time.Since(at).Abs() > time.Minute {
			t.Errorf("%s: the mail has %v, %v", page, got.Header, err)
		}
		if !slices.Equal(strings.Fields(string(text)), strings.Fields(injectionText)) { // curl converts line endings to CRLF
			t.Errorf("%s: the mail says %q", page, text)
		}
	}
}
