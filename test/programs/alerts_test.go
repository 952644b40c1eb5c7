package programs

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// Workers and a mirror that keep running raise no alert while each node restarts, and so each leader changes.
func TestRunningWorkersRaiseNoAlert(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	cluster.NatsCLI(t) // compiled before a cluster waits for it
	a := startAccount(t)
	cli := natsCLI(t, a.tokenLogin(1)).with("NATS_URL=" + a.URLs(a.NATSURL))
	streams := []string{"limits", "interest", "work"}
	for _, name := range streams {
		cli.run("stream", "add", name, "--subjects", name+".*", "--retention", name, "--max-age", "2m", "--replicas", "3", "--defaults")
		cli.run("consumer", "add", name, "worker", "--pull", "--filter", name+".job", "--max-deliver", "5", "--defaults")
		cli.start("bench", "js", "consume", "--stream", name, "--consumer", "worker", "--msgs", "100000", "--no-progress")
		cli.start("bench", "pub", name+".job", "--msgs", "100000", "--sleep", "500ms", "--no-progress")
	}
	cli.run("stream", "add", "copy", "--mirror", "limits", "--replicas", "3", "--defaults")
	a.checkNoAlertsThroughRestarts()
	restarted := time.Now()
	for time.Since(restarted) < 70*time.Second { // longer than a stall or a silence takes
		a.checkNoAlerts()
	}
	for _, name := range streams {
		worker, err := a.jetStream().Consumer(t.Context(), name, "worker")
		a.must(err)
		if info := worker.CachedInfo(); !hasAckedSince(info, restarted) {
			t.Errorf("the worker of %s has stopped: %+v", name, info)
		}
	}
}

func hasAckedSince(info *jetstream.ConsumerInfo, since time.Time) bool {
	return info.AckFloor.Last != nil && info.AckFloor.Last.After(since)
}

// checkNoAlertsThroughRestarts restarts the nodes in turn, the second with a kill. expected is what the test itself has caused.
func (a *account) checkNoAlertsThroughRestarts(expected ...bus.AttentionKind) {
	a.t.Helper()
	a.checkNoAlerts(expected...)
	for _, node := range a.Nodes() {
		[]func(int, ...cluster.Service){a.Kill, a.Term}[node%2](node)
		a.StartNode(node)
		a.WaitHealthy(2 * waitTimeout)
		a.checkNoAlerts(expected...)
	}
}

// checkNoAlerts waits for new figures from all nodes, in which no stream, consumer or machine may need attention. That is stricter
// than the alerts, which fire on the same conditions if they last. A loss stays listed for 15 minutes.
func (a *account) checkNoAlerts(expected ...bus.AttentionKind) {
	a.t.Helper()
	api := a.SDK(a.t, a.Admin)
	began := time.Now()
	var found bus.Attention
	cluster.WaitFor(a.t, 2*waitTimeout, "new figures", func() (err error) {
		cluster.Wait(a.t.Context(), time.Second)
		found, err = api.Attention(a.t.Context())
		isElecting := slices.ContainsFunc(found.Items, func(item bus.AttentionItem) bool { return item.Kind == bus.AttentionStreamUnavailable })
		if len(found.Missing) > 0 || found.MeasuredAt.Before(began) || isElecting {
			return errors.Join(err, fmt.Errorf("they are %+v", found))
		}
		return nil
	})
	aboutOtherThings := []bus.AttentionKind{bus.AttentionStreamRemoved, bus.AttentionAccountNearLimit, bus.AttentionAccountReserved}
	for _, item := range found.Items {
		if !slices.Contains(aboutOtherThings, item.Kind) && !slices.Contains(expected, item.Kind) {
			a.t.Errorf("%s: %s", item.Kind, item.What)
		}
	}
}
