package sys

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strings"

	"unibus.internal/bus"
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

// isOfRoomConsumer reports whether the error is about a consumer of a room. Users create and delete those all the time,
// and one that is just missing or elects a leader says nothing about the store.
func (e healthError) isOfRoomConsumer() bool {
	return e.Type == "CONSUMER" && strings.HasPrefix(e.Stream, bus.RoomStream(""))
}

func (h healthResponse) faults() (out []StoreFault) {
	for _, e := range h.Errors {
		if e.isOfRoomConsumer() {
			continue
		}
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
	if len(h.Errors) == 0 && resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s answered %d", path, resp.StatusCode)
	}
	return h.faults(), nil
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
