package catchup

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
)

// fakeServer makes r run a script in place of nats-server, with a monitoring port that gives these responses. The script
// creates the returned file if it gets SIGTERM.
func fakeServer(t *testing.T, r *Run, health, leader string) (cleanStop string) {
	t.Helper()
	responses := map[string]string{"/healthz": health, "/raftz": fmt.Sprintf(`{"SYS":{"_meta_":{"leader":%q}}}`, leader)}
	endpoints := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, responses[r.URL.Path])
	}))
	t.Cleanup(endpoints.Close)

	dir := t.TempDir()
	r.Server, r.ServerLog = filepath.Join(dir, "server"), nil
	cleanStop = filepath.Join(dir, "stopped")

	// The last argument names the directory for the ports file.
	write(t, r.Server, fmt.Sprintf(`#!/bin/sh
		trap 'touch %s; exit 0' TERM
		for last; do :; done
		echo '{"monitoring":[%q]}' >"${last#*=}/ports"
		while :; do sleep 0.05; done`, cleanStop, endpoints.URL))
	if err := os.Chmod(r.Server, 0o700); err != nil {
		t.Fatal(err)
	}
	return cleanStop
}

// A run that ends during its server's replay kills that server, and doesn't call that a failure.
func TestResultAndStopOfARun(t *testing.T) {
	const (
		replaying = `{"status":"unavailable","error":"JetStream is still recovering meta layer"}`
		alone     = `{"status":"unavailable","error":"JetStream has not established contact with a meta leader"}`
	)
	for name, test := range map[string]struct {
		health, leader   string
		isClusterServing bool
		want             Result
		wantCleanStop    bool
	}{
		"current":                     {`{"status":"ok"}`, "n2", true, Current, true},
		"replaying":                   {replaying, "", true, TimedOut, false},
		"no leader in the cluster":    {alone, "", false, NoPeers, true},
		"the leader can't be reached": {alone, "", true, TimedOut, true},
	} {
		r, _ := newRun(t)
		r.IsClusterServing = func(context.Context) bool { return test.isClusterServing }
		cleanStop := fakeServer(t, &r, test.health, test.leader)

		t.Run(name, func(t *testing.T) {
			t.Parallel()
			err := r.Do(t.Context())

			if got := readRecord(r.RecordsDir).Result; got != test.want {
				t.Errorf("the result is %q, want %q", got, test.want)
			}
			_, statErr := os.Stat(cleanStop)
			if isClean := statErr == nil; isClean != test.wantCleanStop || isClean != (err == nil) {
				t.Errorf("the server got SIGTERM: %t, want %t (%v)", isClean, test.wantCleanStop, err)
			}
		})
	}
}
