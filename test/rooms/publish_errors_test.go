package rooms

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/line"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// publishStream is a publish stream to a recorder, opened without our SDK.
type publishStream struct {
	conn *tls.Conn
	in   *bufio.Reader
	out  *line.Outbox
	id   uint64
}

func (w *world) openPublishStream(t *testing.T, node int, p *team.Person) *publishStream {
	t.Helper()
	trust := w.TLSConfig.Clone()
	trust.NextProtos = []string{"http/1.1"}
	dialed, err := (&tls.Dialer{Config: trust}).DialContext(timeoutContext(t), "tcp", strings.TrimPrefix(w.APIURL(node), "https://"))
	noError(t, err)
	conn := dialed.(*tls.Conn)
	t.Cleanup(func() { line.ForceClose(conn) })
	binding, err := line.ChannelBinding(new(conn.ConnectionState()))
	noError(t, err)
	r, err := w.API(node, p).Build(t.Context(), team.Request{Method: "GET", Path: "/v1/line?binding=" + binding + "&node=" + w.Node(node)})
	noError(t, err)
	noError(t, r.Write(conn))
	in := bufio.NewReader(conn)
	resp, err := http.ReadResponse(in, r) //nolint:bodyclose // the body is the connection
	if err != nil || resp.StatusCode != http.StatusSwitchingProtocols {
		t.Fatalf("no publish stream: %v, %v", resp, err)
	}
	return &publishStream{conn: conn, in: in, out: line.NewOutbox(conn, 1<<20)}
}

// publish returns the first answer to a message that is not "try again".
func (s *publishStream) publish(t *testing.T, room bus.RoomID, header map[string][]string, data []byte) (ack protocol.Recorded) {
	t.Helper()
	cluster.WaitFor(t, time.Minute, "a final answer", func() error {
		s.id++
		s.out.Put(line.Message{ID: s.id, Room: room, Topic: "text", Header: header, Data: data})
		noError(t, s.conn.SetReadDeadline(time.Now().Add(time.Minute)))
		frame, err := line.Read(s.in, nil)
		noError(t, err)
		response, err := line.ReadAck(frame)
		if err != nil || response.ID != s.id {
			t.Fatalf("the answer to message %d: %+v, %v", s.id, response, err)
		}
		if ack = response.Recorded; ack.Code == bus.Unavailable {
			return fmt.Errorf("%+v", ack)
		}
		return nil
	})
	return ack
}

// A publish stream answers a message beyond its limits with the cause, and stays open.
func (w *world) oversizedFramesAreAnswered(t *testing.T) {
	const room = "frames"
	w.mustRun(t, "room", "create", room, "--durable")
	s := w.openPublishStream(t, 3, w.Admin)
	headers := map[string][]string{}
	for i := range bus.MaxHeaders + 1 {
		headers["Unibus-"+strconv.Itoa(i)] = []string{"x"}
	}
	for _, size := range []int{line.MaxPayload + 1, 500_000} {
		if ack := s.publish(t, room, nil, make([]byte, size)); ack.Code != bus.Invalid || !strings.Contains(ack.Detail, "64 KiB") {
			t.Errorf("%d bytes: %+v", size, ack)
		}
	}
	if ack := s.publish(t, room, headers, nil); ack.Code != bus.Invalid || !strings.Contains(ack.Detail, "16 headers") {
		t.Errorf("17 headers: %+v", ack)
	}
	if ack := s.publish(t, room, nil, make([]byte, line.MaxPayload)); ack.Seq != 1 {
		t.Errorf("the largest message: %+v", ack)
	}
}

// A sender who has used up their quota in a room gets an error that says so, well before the deadline, and
// only after using the quota of more than one node.
func (w *world) fullShareIsNamed(t *testing.T) {
	const room = "small"
	w.mustRun(t, "room", "create", room, "--durable", "--max-bytes", "1MiB")
	r := w.OpenRoom(t, w.addMember(room, "writer", bus.Writer), room)
	var err error
	stored := 0
	for ctx := timeoutContext(t); err == nil; stored++ {
		_, err = r.Publish(ctx, "log", make([]byte, 15_000))
	}
	// On a busy machine an attempt can stay unanswered. Then the SDK cannot know that nothing is stored.
	unsure := strings.Contains(err.Error(), "may or may not")
	if (bus.CodeOf(err) == bus.Conflict) == unsure || !strings.Contains(err.Error(), "room set small --max-bytes") || stored < 20 {
		t.Errorf("after %d messages: %v", stored, err)
	}
	// Over subjects it may reach a node whose quota is unused, so it is larger than that of any node.
	if _, err = r.Publish(timeoutContext(t), "log", make([]byte, 300_000)); bus.CodeOf(err) != bus.Conflict {
		t.Errorf("one more: %s: %v", bus.CodeOf(err), err)
	}

	// room pub reports why it is waiting, and continues when there is space. Each node's quota holds only one of these lines.
	pub, stderr := w.CLICommand(nil, "room", "pub", room, "-"), new(cluster.Buffer)
	pub.Stdin, pub.Stderr = strings.NewReader(strings.Repeat(strings.Repeat("x", 200_000)+"\n", 4)), stderr
	noError(t, pub.Start())
	cluster.WaitFor(t, time.Minute, "a warning", func() error {
		if output := stderr.String(); !strings.Contains(output, "--max-bytes SIZE; still trying") {
			return fmt.Errorf("%q", output)
		}
		return nil
	})
	w.mustRun(t, "room", "set", room, "--max-bytes", "8MiB")
	if err := pub.Wait(); err != nil {
		t.Errorf("room pub: %v: %s", err, stderr)
	}
}

// curl gets the status of a refused post over HTTP/2, and a large form delivers its text.
func (w *world) webhookRefusalsArrive(t *testing.T) {
	const room = "webhooks"
	w.mustRun(t, "room", "create", room, "--durable")
	var hook struct{ Secret string }
	noError(t, json.Unmarshal([]byte(w.mustRun(t, "hook", "create", room, "--name", "logs", "--json")), &hook))
	file := filepath.Join(t.TempDir(), "log")
	noError(t, os.WriteFile(file, bytes.Repeat([]byte("a line of a log\n"), 3<<20/16), 0o600))
	curl := func(secret, path string, args ...string) (status string) {
		args = append(args, "-sS", "--http2", "-o", os.DevNull, "-w", "%{http_code}", "--cacert", w.CA(), "--noproxy", "*",
			"-H", "Authorization: Bearer "+secret, w.APIURL(1)+path)
		out, err := exec.CommandContext(timeoutContext(t), "curl", args...).CombinedOutput()
		if err != nil {
			t.Errorf("curl %s: %v: %s", path, err, out)
		}
		return string(out)
	}
	cluster.WaitFor(t, time.Minute, "the form to be stored", func() error {
		if status := curl(hook.Secret, "/hooks", "-F", "file=@"+file, "-F", "text=backup failed"); status != "200" {
			return fmt.Errorf("status %s", status)
		}
		return nil
	})
	cluster.WaitFor(t, 30*time.Second, "the text of the form", func() error {
		stored, err := w.history(t, room)
		if err == nil && (len(stored) == 0 || stored[0] != "backup failed") {
			err = fmt.Errorf("stored: %.40q", stored)
		}
		return err
	})
	var posts sync.WaitGroup
	for range 4 {
		posts.Go(func() {
			for _, post := range []struct{ secret, path, want string }{
				{"ubh_wrong", "/hooks", "404"},
				{hook.Secret, "/hooks?topic=no..topic", "400"},
				{"", "/v1/users", "401"},
			} {
				if status := curl(post.secret, post.path, "--data-binary", "@"+file); status != post.want && status != "503" {
					t.Errorf("%s: status %s, want %s", post.path, status, post.want)
				}
			}
		})
	}
	posts.Wait()
}
