package bench

import (
	"context"
	"os"
	"regexp"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// After all nodes have restarted, logins resume within a second of the elections.
func TestLoginsResumeAfterTheElections(t *testing.T) {
	tier.Long(t, tier.Timed)
	t.Parallel()
	b := seededBench(t, cluster.Options{}, 50)
	var lags []float64
	for range 5 {
		lags = append(lags, b.timeLoginAfterElections())
	}
	t.Logf("seconds from the elections to the first login: %.2f", lags)
	if median(lags) > 1 {
		t.Error("the median is more than a second")
	}
}

// BenchmarkElections times what TestLoginsResumeAfterTheElections does, with this build and olderRelease in alternating rounds. It
// runs once, regardless of b.N.
func BenchmarkElections(b *testing.B) {
	rounds := sized(5, 1)
	ours := seededBench(b, cluster.Options{}, 50)
	older := seededBench(b, cluster.Options{Bin: cluster.Released(b, olderRelease)}, 50)
	out := table{os.Stdout}
	out.head("%d alternating restarts of all nodes, with 50 users.", rounds)
	lags := alternate(rounds, ours.timeLoginAfterElections, older.timeLoginAfterElections)
	out.row("from the elections to the first login", "at most 1 s", "%.2f s %.2f", median(lags[0]), lags[0])
	out.row("from the elections to the first login"+olderLabel, "", "%.2f s %.2f", median(lags[1]), lags[1])
}

// timeLoginAfterElections restarts all nodes. It returns the seconds from the end of the two elections that logins need to the
// first login.
func (b *bench) timeLoginAfterElections() float64 {
	for _, i := range b.Nodes() {
		b.Kill(i)
	}
	for _, i := range b.Nodes() {
		b.StartNode(i)
	}

	// A login that arrives too early waits for a second or more, so don't wait for one before trying the next.
	ctx, stop := context.WithTimeout(b.T.Context(), time.Minute)
	defer stop()
	firstLogin := sync.OnceValue(time.Now)
	var attempts sync.WaitGroup
	for n := 0; ctx.Err() == nil; n++ {
		attempts.Go(func() {
			if nc, err := nats.Connect(b.NATSURL(n%3+1), b.users[n%len(b.users)].Options(b.CA())...); err == nil {
				firstLogin()
				stop()
				nc.Close()
			}
		})
		cluster.Wait(ctx, 50*time.Millisecond)
	}
	attempts.Wait()

	lag := firstLogin().Sub(b.lastElection()) // without a login, most of the minute
	b.WaitHealthy(time.Minute)
	return lag.Seconds()
}

var electionLine = regexp.MustCompile(
	`(\S+ \S+) \[INF\] (?:Self is new JetStream cluster metadata leader|JetStream cluster new stream leader for 'CTRL > KV_UNIBUS_users')`)

// lastElection returns when the meta leader or the leader of the users' stream was last elected, whichever is later.
func (b *bench) lastElection() time.Time {
	var elections []time.Time
	for _, i := range b.Nodes() {
		log, err := os.ReadFile(b.LogFile(i, cluster.NATS))
		if err != nil {
			b.T.Fatal(err)
		}
		for _, match := range electionLine.FindAllSubmatch(log, -1) {
			at, err := time.ParseInLocation("2006/01/02 15:04:05.999999", string(match[1]), time.Local)
			if err != nil {
				b.T.Fatal(err)
			}
			elections = append(elections, at)
		}
	}
	return slices.MaxFunc(elections, time.Time.Compare)
}
