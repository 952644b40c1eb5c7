package sys

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// StoreFault is a problem that a nats-server's health check reports about its own JetStream storage.
type StoreFault struct {
	Kind   FaultKind
	Stream string // "" for a fault of the whole server
	Detail string
}

// FaultKind classifies a StoreFault.
type FaultKind int

// The kinds of StoreFault.
const (
	FaultBehind         FaultKind = iota // the server is starting, catching up or partitioned, and may recover by itself
	FaultCopying                         // the server is copying a stream's messages from another server
	FaultWriteFailed                     // a write has failed, or the server has disabled JetStream after one
	FaultMissingStream                   // the server lacks a stream that it should hold
	FaultUnknownAccount                  // the server's configuration lacks an application account of which it should hold streams
)

// healthResponse is a server's detailed /healthz response.
type healthResponse struct {
	Errors []healthError `json:"errors"`
}

type healthError struct {
	Type    string `json:"type"`
	Account string `json:"account"`
	Stream  string `json:"stream"`
	Error   string `json:"error"`
}

// isOfRoomConsumer reports whether e is about a consumer of a room's stream. Users create and delete those all the time, so
// one that is briefly missing or electing a leader does not indicate a storage fault.
func (e healthError) isOfRoomConsumer() bool {
	return e.Type == "CONSUMER" && strings.HasPrefix(e.Stream, protocol.RoomStream(""))
}

// isOfApp reports whether e is about an application account. What applications do there says nothing about the server's
// health.
func (e healthError) isOfApp() bool {
	_, isApp := bus.AppAccountOf(e.Account)
	return isApp
}

// appFaults returns the faults in application accounts, sorted by Stream. It ignores consumers, which come and go. The
// Stream of each fault is ACCOUNT/STREAM, or only the account for FaultUnknownAccount.
func (h healthResponse) appFaults() (out []StoreFault) {
	for _, e := range h.Errors {
		switch account, isApp := bus.AppAccountOf(e.Account); {
		case isApp && e.Type == "ACCOUNT":
			out = append(out, StoreFault{Kind: FaultUnknownAccount, Stream: string(account), Detail: e.Error})
		case isApp && e.Type == "STREAM":
			name := bus.AppStream{Account: account, Name: e.Stream}.FullName()
			out = append(out, StoreFault{Kind: classifyFault(e.Error), Stream: name, Detail: e.Error})
		}
	}
	slices.SortFunc(out, func(a, b StoreFault) int { return strings.Compare(a.Stream, b.Stream) })
	return out
}

// faults returns the faults of the server and of unibus's own streams. It leaves out application accounts and room
// consumers.
func (h healthResponse) faults() (out []StoreFault) {
	for _, e := range h.Errors {
		if e.isOfRoomConsumer() || e.isOfApp() {
			continue
		}
		out = append(out, StoreFault{Kind: classifyFault(e.Error), Stream: e.Stream, Detail: e.Error})
	}
	return out
}

// StoreFaults returns the faults that the server's /healthz endpoint reports for JetStream as a whole and for the streams of
// account. The server checks only its own state, and a healthy one reports none. An error means that the request itself
// failed.
func (m *Monitor) StoreFaults(ctx context.Context, account string) ([]StoreFault, error) {
	h, err := m.readHealth(ctx, account)
	return h.faults(), err
}

// AppFaults is like [AppFaults], for this server.
func (m *Monitor) AppFaults(ctx context.Context) ([]StoreFault, error) {
	h, err := m.readHealth(ctx, "")
	return h.appFaults(), err
}

// Healthz returns nil if the server reports that it has caught up with the cluster. Application accounts do not count.
func (m *Monitor) Healthz(ctx context.Context) error {
	h, err := m.readHealth(ctx, "")
	if i := slices.IndexFunc(h.Errors, func(e healthError) bool { return !e.isOfApp() }); i >= 0 {
		return errors.New(h.Errors[i].Error)
	}
	return err
}

// readHealth reads the details of /healthz for one account, or for all if account is empty. An unhealthy server lists
// its problems in the response, so a status other than 200 is an error only if it lists none.
func (m *Monitor) readHealth(ctx context.Context, account string) (health healthResponse, err error) {
	const path = "/healthz"
	status, err := m.get(ctx, path+"?details=true&account="+url.QueryEscape(account), maxPolledBytes, &health)
	if err != nil {
		return healthResponse{}, err
	}
	if len(health.Errors) == 0 && status != http.StatusOK {
		return health, fmt.Errorf("%s answered %d", path, status)
	}
	return health, nil
}

// classifyFault returns the FaultKind for an error text from nats-server's health check. The texts come from healthz in
// monitor.go and isStreamHealthy in jetstream_cluster.go. The server has no other texts for these faults.
func classifyFault(text string) FaultKind {
	for phrase, kind := range map[string]FaultKind{
		"write error": FaultWriteFailed, "apply error": FaultWriteFailed, "JetStream not enabled": FaultWriteFailed, "stream catching up": FaultCopying,
		"stream not found": FaultMissingStream, "stream assignment error": FaultMissingStream, "monitor goroutine not running": FaultMissingStream,
	} {
		if strings.Contains(text, phrase) {
			return kind
		}
	}
	return FaultBehind
}
