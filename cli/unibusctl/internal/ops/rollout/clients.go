package rollout

import (
	"context"
	"sync"
	"time"

	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
)

// reloadResult is the result of one reload.
type reloadResult struct {
	Node           string `json:"node"`
	Clients        int    `json:"clients" doc:"The number of client connections in the cluster before the reload."`
	Dropped        int    `json:"dropped" doc:"The largest number of clients that were disconnected at the same time."`
	ReconnectMS    int64  `json:"back_ms" doc:"How long the clients took to reconnect, or 0 if none was disconnected."`
	ReadyMS        int64  `json:"ready_ms" doc:"How long it took until all nodes were ready with the new configuration."`
	LoadedAt       string `json:"loaded_at" doc:"When the server loaded the configuration, according to its own clock."`
	ClientsMissing bool   `json:"not_all_back" doc:"True if some clients hadn't reconnected after 15 seconds."`
}

// clientWatch counts the cluster's clients in the background while a server reloads.
type clientWatch struct {
	now   func() time.Time
	began time.Time
	stop  func()

	mu     sync.Mutex
	result reloadResult
}

// watchClients starts to count the clients. before describes the servers before node's reload. Call stop afterwards.
func (r *Rollout) watchClients(ctx context.Context, node string, before []sys.Server) *clientWatch {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	w := &clientWatch{now: r.Now, began: r.Now(), result: reloadResult{Node: node, Clients: countClients(before)}}
	w.stop = func() {
		cancel()
		running.Wait()
	}
	if r.facts.preset.gate == allHealthy { // "cluster rollout" doesn't report clients
		return w
	}

	nc, err := r.Reach.DialSysAt(ctx, node)
	if err != nil { // the reload reports that
		return w
	}
	running.Go(func() {
		defer nc.Close()
		for tick.Pause(ctx, recoveryPollInterval) == nil {
			if servers, err := sys.Servers(ctx, nc, len(before)); err == nil { // a failed poll is simply retried
				w.record(servers)
			}
		}
	})
	return w
}

// record notes how many clients are missing, or when they were all back.
func (w *clientWatch) record(servers []sys.Server) {
	w.mu.Lock()
	defer w.mu.Unlock()

	missing := w.result.Clients - countClients(servers)
	switch {
	case missing > 0:
		w.result.Dropped = max(w.result.Dropped, missing)
		w.result.ReconnectMS = 0 // forget an earlier recovery
	case w.result.ClientsMissing:
		w.result.ReconnectMS = w.now().Sub(w.began).Milliseconds()
	}
	w.result.ClientsMissing = missing > 0

	for _, s := range servers {
		if s.Name == w.result.Node {
			w.result.LoadedAt = s.ConfigLoadTime.UTC().Format(time.RFC3339Nano)
		}
	}
}

// waitForReturn waits until the dropped clients are back, and returns the result of a reload after which the node was
// ready at readyAt. A client that has exited never comes back, so after reloadTimeout, missing clients are only noted.
func (w *clientWatch) waitForReturn(ctx context.Context, readyAt time.Time) reloadResult {
	const settleTime = time.Second // a server closes connections shortly after it has responded to the reload
	for {
		w.mu.Lock()
		result := w.result
		w.mu.Unlock()

		elapsed := w.now().Sub(w.began)
		isSettled := elapsed > settleTime && !result.ClientsMissing
		if isSettled || elapsed > reloadTimeout || tick.Pause(ctx, recoveryPollInterval) != nil {
			result.ReadyMS = readyAt.Sub(w.began).Milliseconds()
			return result
		}
	}
}

func countClients(servers []sys.Server) (n int) {
	for _, s := range servers {
		n += s.Connections
	}
	return n
}
