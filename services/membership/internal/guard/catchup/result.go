package catchup

import (
	"encoding/json"
	"os"
	"path/filepath"

	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/internal/atomicfile"
)

// Result says how a catch-up run ended, or why there was none. Only [Current] protects the start.
type Result string

// The results. They appear in the log and as a metric label, so they can't be renamed.
const (
	Current Result = "current"

	// The run was skipped, or had nobody to catch up with.
	TurnedOff  Result = "turned_off"
	NoConfig   Result = "no_config"
	Recovering Result = "recovering"
	NoPeers    Result = "no_peers"

	// The run ended early.
	TimedOut    Result = "timed_out"
	SlowLoad    Result = "slow_load"
	Interrupted Result = "interrupted"
	Failed      Result = "failed"

	// noLeader means that the server found no metadata leader. It is recorded as TimedOut or NoPeers.
	noLeader Result = "no_leader"
)

// Reason explains to an operator why a start with this result is unprotected.
func (r Result) Reason() string {
	return map[Result]string{
		TurnedOff:   "nodes.env sets CATCH_UP=off",
		NoConfig:    "catch-up.conf or node.env cannot be read",
		Recovering:  "a damaged replica is being recovered",
		NoPeers:     "the other nodes are not serving either",
		TimedOut:    "the server did not get the current metadata in time",
		SlowLoad:    "the server took too long to load its store",
		Interrupted: "the catch-up run was interrupted",
		Failed:      "the server of the catch-up run could not start, crashed or was killed by a guard",
	}[r]
}

const recordFile = "catch-up.json"

// record describes the most recent start of nats-server.
type record struct {
	Result Result `json:"result"`
}

// readRecord returns the record in dir, or the zero value if it is missing or invalid.
func readRecord(dir string) (r record) {
	data, err := os.ReadFile(filepath.Join(dir, recordFile))
	if err != nil || json.Unmarshal(data, &r) != nil {
		return record{}
	}
	return r
}

func writeRecord(dir string, r record) error {
	data, err := json.Marshal(r)
	if err != nil {
		return err
	}

	// The membership service runs as another user, and must be able to read the file.
	return atomicfile.Write(filepath.Join(dir, recordFile), data, 0o644, atomicfile.SyncNothing)
}

var protectedDesc = prometheus.NewDesc("unibus_server_start_protected",
	"1 if a catch-up run protected the last start of this node's nats-server, and 0 if not. The label says why.", []string{"result"}, nil)

// Collector reports the result of the last catch-up run, which is recorded in RecordsDir.
type Collector struct{ RecordsDir string }

// Describe implements prometheus.Collector.
func (Collector) Describe(ch chan<- *prometheus.Desc) { ch <- protectedDesc }

// Collect implements prometheus.Collector. It sends nothing if no start has been recorded.
func (c Collector) Collect(ch chan<- prometheus.Metric) {
	result := readRecord(c.RecordsDir).Result
	if result == "" {
		return
	}

	isProtected := 0.0
	if result == Current {
		isProtected = 1
	}
	ch <- prometheus.MustNewConstMetric(protectedDesc, prometheus.GaugeValue, isProtected, string(result))
}
