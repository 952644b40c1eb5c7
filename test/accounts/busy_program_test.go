package accounts

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

// To a server, a busy program is as silent as a dead machine. By default both are closed after 40 to 80 s, which gives their share
// of a queue group to the others. With the manual's setting, which n2 has here, a program can be busy for three minutes, and a
// dead one keeps its share for as long.
func TestBusyProgram(t *testing.T) {
	tier.Long(t, tier.Timed, tier.Alone)
	t.Parallel()
	const (
		shortestPatience = 40 * time.Second
		longestPatience  = 80 * time.Second
		busyTime         = 3 * time.Minute
	)
	w := startShop(t, "", cluster.Options{Long: true})
	noError(t, os.WriteFile(filepath.Join(w.Etc(2), "nats", "conf.d", "local.conf"), []byte("ping_max: 10\n"), 0o600))
	w.ReloadServer(2)

	strict := w.startSilentWorker(1)
	patient := w.startSilentWorker(2)
	for _, worker := range []silentWorker{strict, patient} {
		noError(t, worker.conn.Flush())
	}
	began := time.Now()

	cluster.WaitWithin(t, tier.Limit(longestPatience+2*time.Second, 2*time.Minute), "n1 to close its silent worker", strict.checkShareIsFree)
	took := time.Since(began)
	t.Logf("n1 has closed it after %s", took.Round(time.Second))
	if took < shortestPatience {
		t.Errorf("n1 has waited for only %s", took)
	}

	cluster.Wait(t.Context(), time.Until(began.Add(busyTime)))
	if patient.checkShareIsFree() == nil {
		t.Fatal("n2 has closed its silent worker too")
	}
	results, err := patient.client.SubscribeSync("result")
	noError(t, errors.Join(err, patient.client.Flush()))
	noError(t, patient.conn.Pub("result", "", "done"))
	_, err = results.NextMsg(patience)
	noError(t, err)
}

// silentWorker is in a queue group with a healthy worker, and reads nothing.
type silentWorker struct {
	conn    *wire.Conn
	client  *nats.Conn
	subject string
}

func (w shopWorld) startSilentWorker(node int) silentWorker {
	s := silentWorker{w.login(node, keyInShop(w.program)), w.connectShop(node), fmt.Sprint("jobs.", node)}
	noError(w.t, s.conn.Sub(s.subject, "workers", "1"))
	_, err := s.client.QueueSubscribe(s.subject, "workers", func(m *nats.Msg) { _ = m.Respond(nil) })
	noError(w.t, err)
	return s
}

// checkShareIsFree returns an error unless the healthy worker gets so many requests in a row that the silent one must be gone.
func (s silentWorker) checkShareIsFree() error {
	for n := range 40 {
		if _, err := s.client.Request(s.subject, nil, time.Second); err != nil {
			return fmt.Errorf("request %d: %w", n, err)
		}
	}
	return nil
}
