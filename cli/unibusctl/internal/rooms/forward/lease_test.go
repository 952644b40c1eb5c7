package forward

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
)

// signer is a user's key pair.
type signer struct {
	nkeys.KeyPair
	key bus.UserKey
}

func (s signer) Key() bus.UserKey { return s.key }

// cursorStore fakes the API route that stores the record of one forwarder.
type cursorStore struct {
	mu     sync.Mutex
	record bus.ForwardInfo
}

func (s *cursorStore) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.Method == http.MethodPut {
		var in bus.ForwardInfo
		if err := json.NewDecoder(r.Body).Decode(&in); err != nil || in.Revision != s.record.Revision {
			w.Header().Set("Content-Type", "application/problem+json")
			w.WriteHeader(http.StatusConflict)
			_ = json.NewEncoder(w).Encode(protocol.Problem{Type: protocol.ProblemType + string(bus.Conflict)})
			return
		}
		in.Revision++
		s.record = in
	}
	f := s.record
	_ = json.NewEncoder(w).Encode(map[string]any{
		"now":     time.Now(),
		"forward": map[string]any{"next": f.Next, "holder": f.Holder, "revision": f.Revision, "seen": time.Now()},
	})
}

// A restore of the cluster loses the cursors of forwarders. One that runs must continue where it
// was, and not begin with the newest message as a new one does.
func TestForwarderKeepsItsCursorAcrossARestore(t *testing.T) {
	f, out, _ := newTestForwarder(t, "")
	store := &cursorStore{}
	server := httptest.NewTLSServer(store)
	defer server.Close()
	pair, _ := nkeys.CreateUser(nkeys.AlgEd25519)
	public, _ := pair.PublicKey()
	key, _ := bus.ParseUserKey(public)
	roots := x509.NewCertPool()
	roots.AddCert(server.Certificate())
	api, err := client.New(client.Config{
		URLs: []string{server.URL},
		TLS:  &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}, Identity: signer{pair, key},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer api.Close()

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	h := &Lease{Console: f.Console, API: api, Room: "ops", Name: "forward", WorkerID: "here/1"}
	newest, starts := uint64(5), []uint64{}
	_ = h.Run(ctx, func(context.Context) (uint64, time.Time, error) { return newest, time.Time{}, nil },
		func(ctx context.Context, next uint64, _ time.Time) error {
			if starts = append(starts, next); len(starts) > 1 {
				cancel()
				return nil
			}
			store.mu.Lock()
			store.record, newest = bus.ForwardInfo{}, 99
			store.mu.Unlock()
			h.Advance(21, time.Now())
			<-ctx.Done()
			return ctx.Err()
		})
	if len(starts) != 2 || starts[0] != 5 || starts[1] != 21 || !strings.Contains(out.String(), "is gone") {
		t.Errorf("it has started at %v, want 5 and 21: %s", starts, out)
	}
}
