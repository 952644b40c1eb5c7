package sys

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strings"
)

// StoreFault is a fault that a server reports about its own store.
type StoreFault struct {
	Kind   FaultKind
	Stream string // "" for a fault of the whole server
	Detail string
}

// FaultKind is the meaning of a StoreFault for the node.
type FaultKind int

// The kinds of StoreFault.
const (
	FaultBehind        FaultKind = iota // the server starts, catches up or is cut off, and may recover by itself
	FaultCopying                        // the server copies the messages of a stream from another one
	FaultWriteFailed                    // a write has failed, or the server has disabled JetStream after one
	FaultMissingStream                  // the server lacks a stream that it should hold
)

// healthResponse is a server's detailed /healthz response.
type healthResponse struct {
	Errors []healthError `json:"errors"`
}

type healthError struct {
	Type   string `json:"type"`
	Stream string `json:"stream"`
	Error  string `json:"error"`
}

func (h healthResponse) faults() (out []StoreFault) {
	for _, e := range h.Errors {
		out = append(out, StoreFault{Kind: classifyFault(e.Error), Stream: e.Stream, Detail: e.Error})
	}
	return out
}

// StoreFaults asks /healthz about the streams of one account and about JetStream as a
// whole. The server answers from its own state alone. A healthy server has no faults.
// The error means that the question failed.
func (m *Monitor) StoreFaults(ctx context.Context, account string) ([]StoreFault, error) {
	const path = "/healthz"
	resp, err := m.doRequest(ctx, path+"?details=true&account="+url.QueryEscape(account))
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	var h healthResponse
	if err := json.NewDecoder(http.MaxBytesReader(nil, resp.Body, maxMonitorBody)).Decode(&h); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	faults := h.faults()
	if len(faults) == 0 && resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s answered %d", path, resp.StatusCode)
	}
	return faults, nil
}

// classifyFault classifies the error texts of nats-server: monitor.go, healthz, and
// jetstream_cluster.go, isStreamHealthy. The server has no other texts for these
// faults.
func classifyFault(text string) FaultKind {
	for part, kind := range map[string]FaultKind{
		"write error": FaultWriteFailed, "apply error": FaultWriteFailed, "JetStream not enabled": FaultWriteFailed, "stream catching up": FaultCopying,
		"stream not found": FaultMissingStream, "stream assignment error": FaultMissingStream, "monitor goroutine not running": FaultMissingStream,
	} {
		if strings.Contains(text, part) {
			return kind
		}
	}
	return FaultBehind
}
