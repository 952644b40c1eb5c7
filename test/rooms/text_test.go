package rooms

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
)

// Messages must be read with the lines, the characters and in the order in which they were
// sent, also if many are in flight.
func (r *roomsWorld) testTextAndOrderArePreserved(t *testing.T) {
	r.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms",
		jsonObject{"room": "typed", "durable": true, "description": "10\u00a0000 fichiers\u00a0! 障害\u3000発生 👩\u200d🔬"})
	r.AdminClient.MustChange(t, "PUT", "/v1/rooms/typed/members/alice", jsonObject{"role": "writer"})
	run := func(stdin string, args ...string) string {
		t.Helper()
		res := r.CLIEnvironment(map[string]string{"UNIBUS_IDENTITY": r.Alice.SeedFile(t)}, strings.NewReader(stdin), args...)
		if res.Code != 0 {
			t.Fatalf("%q: exit %d\n%s%s", args, res.Code, res.Stdout, res.Stderr)
		}
		return res.Stdout
	}
	const many = 1500
	var in strings.Builder
	want := make([]string, many)
	for i := range many {
		want[i] = fmt.Sprint(i)
		fmt.Fprintf(&in, "{\"room\":\"typed\",\"text\":\"%d\"}\n", i)
	}
	run(in.String(), "room", "pipe", "--json", "typed")
	stored := r.storedMessages(t, "typed")
	if slices.IsSortedFunc(stored, func(a, b bus.StoredMessage) int { return len(a.Data) - len(b.Data) }) {
		t.Log("the nodes have stored all messages in order, so that this test shows little")
	}
	for _, line := range [][]string{
		{"history", "typed", "--limit", "0"},
		{"sub", "typed", "--from", "start"},
		{"history", "typed", "--limit", fmt.Sprint(many)},
		{"sub", "typed", "--from", "start", "--follow", "--count", fmt.Sprint(many)},
	} {
		var got []string
		for text := range strings.Lines(run("", append([]string{"room"}, append(line, "--json")...)...)) {
			var m struct {
				Text      string
				Seq, Next uint64
			}
			if err := json.Unmarshal([]byte(text), &m); err != nil || m.Next == 0 || m.Next > m.Seq+1 {
				t.Fatalf("%q: %v", text, err)
			}
			got = append(got, m.Text)
		}
		if !slices.Equal(got, want) {
			t.Errorf("%v prints %d messages in another order", line, len(got))
		}
	}
	run("Température : 10\u00a0000\r\n  障害\u3000発生 👩\u200d🔬\r\n", "room", "pub", "typed", "-", "--lines", "all")
	if got := run("", "room", "history", "typed", "--limit", "1"); !strings.HasSuffix(got,
		" alice text:\n  Température : 10\u00a0000\n    障害\u3000発生 👩\u200d🔬\n") {
		t.Errorf("lines are printed as %q", got)
	}

	// No service validates what a NATS client publishes in a plain room.
	r.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "untyped"})
	r.AdminClient.MustChange(t, "PUT", "/v1/rooms/untyped/members/alice", jsonObject{"role": "writer"})
	received := make(chan string, 1)
	runInBackground(t, func() error {
		received <- run("", "room", "sub", "untyped", "--count", "1")
		return nil
	})
	alice := r.ConnectNATS(t, 1, r.Alice)
	var got string
	cluster.WaitFor(t, 20*time.Second, "the message", func() error {
		if err := alice.Publish("room.untyped."+r.Alice.Key().NKey()+".disk\u2028Bcc:<!channel>", []byte("hi")); err != nil {
			return err
		}
		select {
		case got = <-received:
			return nil
		case <-time.After(100 * time.Millisecond):
			return fmt.Errorf("nothing is heard")
		}
	})
	if !strings.HasSuffix(got, " alice disk-Bcc---channel-: hi\n") {
		t.Errorf("a topic that is none is printed as %q", got)
	}
}
