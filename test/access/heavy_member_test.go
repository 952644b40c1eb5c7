package access

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// heavyWorld is a member who uses every right of a member as fast as the nodes allow, while
// a team works on the same cluster.
type heavyWorld struct {
	*world
	member        *team.Person
	team          []*team.Person
	requestCounts sync.Map // number of requests as *atomic.Int64, by action and status
	lost          atomic.Int64
	published     atomic.Int64
}

// TestHeavyMember has one member use everything up to its limits. Nobody else may lose
// a connection, a message or a lease. Each revoke must end in the promised time, and the audit log must be
// complete. UNIBUS_HEAVY_FOR=3m gives the test another length.
func TestHeavyMember(t *testing.T) {
	tier.Long(t, tier.Timed, tier.Alone)
	testHeavyMember(t, 5*time.Minute)
}

// What TestHeavyMember checks also holds for half an hour.
func TestHeavyMemberForHalfAnHour(t *testing.T) {
	tier.Long(t, tier.Timed, tier.Rotation, tier.Alone)
	testHeavyMember(t, 30*time.Minute)
}

// BenchmarkHeavyMember measures how much that member slows the slowest revokes down.
func BenchmarkHeavyMember(b *testing.B) {
	length := 5 * time.Minute
	if os.Getenv("UNIBUS_BENCH_SMALL") != "" {
		length = 20 * time.Second
	}
	atRest, beside := runHeavyMember(b, length)
	fmt.Fprintf(os.Stdout, "| p99 of revokes beside a heavy member, against that at rest | %.2fx | |\n", float64(p99(beside))/float64(p99(atRest)))
}

func testHeavyMember(t *testing.T, usualLength time.Duration) {
	t.Parallel()
	atRest, beside := runHeavyMember(t, durationFromEnv(t, "UNIBUS_HEAVY_FOR", usualLength))
	limit := tier.Limit(15*time.Second, cluster.Patience) // the time for an access change in docs/start/guarantees.md
	if slowest := slices.Max(slices.Concat(atRest, beside)); slowest > limit {
		t.Errorf("a revoke took %s, want at most %s", slowest, limit)
	}
}

// runHeavyMember returns the time of each revoke without the member, and beside them.
func runHeavyMember(t testing.TB, length time.Duration) (atRest, beside []time.Duration) {
	h := &heavyWorld{world: newWorld(t, cluster.Options{})}
	h.RaisePriority()
	h.member = h.AddUser("heavy")
	h.AddRoom("talk", h.Admin, bus.RoomOptions{})
	h.AddRoom("log", h.Admin, bus.RoomOptions{Durable: true, Retention: bus.Retention{MaxBytes: 64 << 20}})
	for n := range 20 {
		p := h.AddUser(fmt.Sprintf("team-%d", n))
		h.team = append(h.team, p)
		h.Join("talk", p, bus.Writer)
		h.Join("log", p, bus.Writer)
	}
	h.Join("talk", h.member, bus.Writer)
	h.Join("log", h.member, bus.Writer)

	working, stop := context.WithCancel(t.Context())
	defer stop()
	var background sync.WaitGroup
	for _, p := range h.team {
		conn := h.Connect(t, p, func(c *sdk.DialConfig) {
			c.OnStatus = func(s sdk.Status) {
				if s != sdk.Connected && working.Err() == nil {
					h.lost.Add(1)
					t.Errorf("%s is %s", p.Name, s)
				}
			}
		})
		background.Go(func() { h.publishLoop(t, working, p, conn) })
	}
	some := func(n int) bool { return n < 300 }
	rest := h.measureRevokes(t, "before", 250*time.Millisecond, some)
	began := time.Now()
	indulging, sober := context.WithCancel(working)
	defer sober()
	var member sync.WaitGroup
	background.Go(func() { h.watchHealth(t, working) })
	for name, do := range h.abusiveActions() {
		member.Go(func() { h.repeatAction(indulging, name, do) })
	}
	under := h.measureRevokes(t, "beside", time.Second, func(int) bool { return time.Since(began) < length })
	sober()
	member.Wait()
	after := h.measureRevokes(t, "after", 250*time.Millisecond, some)
	rest = append(rest, after...) // the speed of a shared machine changes within half an hour
	stop()
	background.Wait()

	h.requestCounts.Range(func(what, n any) bool { t.Logf("%s: %d", what, n.(*atomic.Int64).Load()); return true })
	t.Logf("revokes: p99 %s at rest, %s of %d beside the member; the team said %d messages", p99(rest), p99(under),
		len(under), h.published.Load())
	h.checkAuditLog(t, began, len(under)+len(after))
	return rest, under
}

// publishLoop publishes to both rooms every second.
func (h *heavyWorld) publishLoop(t testing.TB, ctx context.Context, p *team.Person, conn *sdk.Conn) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for n := 0; ; n++ {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		for _, id := range []bus.RoomID{"talk", "log"} {
			err := func() error {
				bound, cancel := context.WithTimeout(context.WithoutCancel(ctx), 20*time.Second)
				defer cancel()
				room, err := conn.Room(bound, id)
				if err == nil {
					_, err = room.Publish(bound, "work", []byte(strconv.Itoa(n)))
				}
				return err
			}()
			if err != nil {
				t.Errorf("%s cannot speak in %s: %v", p.Name, id, err)
				return
			}
			h.published.Add(1)
		}
	}
}

// measureRevokes adds and revokes a user at each interval while more returns true. It returns
// the duration of each revoke. when is a part of the users' handles.
func (h *heavyWorld) measureRevokes(t testing.TB, when string, every time.Duration, more func(n int) bool) (took []time.Duration) {
	t.Helper()
	admin := h.SDK(t, h.Admin)
	tick := time.NewTicker(every)
	defer tick.Stop()
	for n := 0; more(n); n++ {
		p := team.NewPerson(t, "gone")
		handle := bus.Handle(fmt.Sprintf("gone-%s-%d", when, n))
		if _, err := admin.AddUser(t.Context(), p.Key(), handle, bus.Member); err != nil {
			t.Errorf("add %s: %v", handle, err)
			continue
		}
		began := time.Now()
		c, err := admin.RevokeUser(t.Context(), string(handle), false)
		if err != nil || !c.Verified {
			t.Errorf("revoke %s: %+v, %v", handle, c, err)
		}
		took = append(took, time.Since(began))
		<-tick.C
	}
	return took
}

// watchHealth checks that every node is healthy until ctx ends.
func (h *heavyWorld) watchHealth(t testing.TB, ctx context.Context) {
	tick := time.NewTicker(500 * time.Millisecond)
	defer tick.Stop()
	for {
		for _, i := range h.Nodes() {
			if err := h.Healthy(ctx, i); err != nil && ctx.Err() == nil {
				t.Errorf("n%d: %v", i, err)
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// abusiveActions returns the actions of the heavy member by name. An action gets the number n
// of its earlier calls.
func (h *heavyWorld) abusiveActions() map[string]func(ctx context.Context, api *team.Client, n int) (*team.Response, error) {
	type asked = func(ctx context.Context, api *team.Client, n int) (*team.Response, error)
	send := func(method string, path func(n int) string, body func(n int) any) asked {
		return func(ctx context.Context, api *team.Client, n int) (*team.Response, error) {
			q := team.Request{Method: method, Path: path(n)}
			if body != nil {
				q.Body, _ = json.Marshal(body(n))
			}
			return api.Send(ctx, q)
		}
	}
	at := func(path string) func(int) string { return func(int) string { return path } }
	own := func(format string) func(int) string {
		return func(n int) string { return fmt.Sprintf(format, n%10) }
	}
	victim := func(n int) string { return h.team[n%len(h.team)].Key().NKey() }
	return map[string]asked{
		"make rooms": send("POST", at("/v1/rooms"), func(n int) any {
			return jsonObject{"room": fmt.Sprintf("heavy-%d", n), "durable": n%10 == 9, "encrypted": n%10 == 8}
		}),
		"describe rooms": send("PATCH", own("/v1/rooms/heavy-%d"), func(n int) any {
			return jsonObject{"description": strings.Repeat(strconv.Itoa(n%10), 200)}
		}),
		"add people": send("PUT", func(n int) string { return fmt.Sprintf("/v1/rooms/heavy-%d/members/%s", n%10, victim(n)) },
			func(int) any { return jsonObject{"role": "writer"} }),
		"remove people":   send("DELETE", func(n int) string { return fmt.Sprintf("/v1/rooms/heavy-%d/members/%s", n%10, victim(n)) }, nil),
		"archive rooms":   send("DELETE", func(n int) string { return fmt.Sprintf("/v1/rooms/heavy-%d", n+20) }, nil),
		"list rooms":      send("GET", at("/v1/rooms"), nil),
		"read histories":  send("GET", at("/v1/rooms/log/messages?limit=100"), nil),
		"ask for a key":   send("GET", own("/v1/rooms/heavy-%d/keys"), nil),
		"ask for nothing": send("POST", own("/v1/rooms/none-%d/epochs"), func(int) any { return jsonObject{"roster": "", "envelopes": []string{}} }),
		"store files": func(ctx context.Context, api *team.Client, n int) (*team.Response, error) {
			return api.Send(ctx, team.Request{
				Method: "PUT", Path: fmt.Sprintf("/v1/rooms/heavy-9/blobs/f%d", n), Stream: true,
				Body:   bytes.Repeat([]byte{byte(n)}, 1<<20),
				Header: http.Header{"Content-Type": {"application/octet-stream"}},
			})
		},
		"fill a history": h.publishAction("log", 900<<10),
		"fill a room":    h.publishAction("talk", 64<<10),
		"connect": func(ctx context.Context, api *team.Client, n int) (*team.Response, error) {
			c, err := sdk.Dial(ctx, sdk.DialConfig{URLs: []string{h.NATSURL(1 + n%3)}, TLS: h.TLSConfig, Identity: h.member, Name: "heavy"})
			if err == nil {
				c.Close()
			}
			return &team.Response{Status: http.StatusOK}, err
		},
	}
}

// publishAction returns an action that publishes a message of size bytes and waits for the
// answer.
func (h *heavyWorld) publishAction(id bus.RoomID, size int) func(context.Context, *team.Client, int) (*team.Response, error) {
	room := sync.OnceValue(func() *sdk.Room { return h.OpenRoom(h.T, h.member, id) })
	return func(ctx context.Context, _ *team.Client, _ int) (*team.Response, error) {
		_, err := room().Publish(ctx, "heavy", make([]byte, size))
		return &team.Response{Status: http.StatusOK}, err
	}
}

// repeatAction repeats one action until ctx ends, as fast as the responses allow.
func (h *heavyWorld) repeatAction(ctx context.Context, name string, do func(context.Context, *team.Client, int) (*team.Response, error)) {
	for n := 0; ctx.Err() == nil; n++ {
		outcome := "no answer"
		r, err := do(ctx, h.API(1+n%3, h.member), n)
		if err == nil {
			outcome = strconv.Itoa(r.Status)
		}
		count, _ := h.requestCounts.LoadOrStore(name+" "+outcome, new(atomic.Int64))
		count.(*atomic.Int64).Add(1)
		pause := time.Millisecond
		if err != nil {
			pause = 100 * time.Millisecond
		} else if s, err := strconv.Atoi(r.Header.Get("Retry-After")); err == nil {
			pause = time.Duration(s) * time.Second
		}
		cluster.Wait(ctx, pause)
	}
}

// checkAuditLog checks that the audit log is valid and contains all revokes.
func (h *heavyWorld) checkAuditLog(t testing.TB, since time.Time, revokes int) {
	t.Helper()
	admin := h.SDK(t, h.Admin)
	found, after := 0, ""
	for {
		records, next, err := admin.Audit(t.Context(),
			bus.AuditQuery{Actor: "admin", Action: "user.revoke", Since: since, After: after, Limit: 500})
		if err != nil {
			t.Fatal(err)
		}
		for _, r := range records {
			if r.Result == "ok" {
				found++
			}
		}
		if after = next; next == "" {
			break
		}
	}
	if found < revokes {
		t.Errorf("%d of %d revokes are on record", found, revokes)
	}
	report, err := admin.VerifyAudit(t.Context())
	if err != nil || !report.OK || report.Dropped != 0 {
		t.Errorf("the audit: ok %v, %d entries dropped, %v, %v", report.OK, report.Dropped, report.Findings, err)
	}
}

// p99 returns the 99th percentile, and sorts the values.
func p99(values []time.Duration) time.Duration {
	slices.Sort(values)
	return values[min(len(values)*99/100, len(values)-1)]
}
