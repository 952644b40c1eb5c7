package local

import (
	"testing"
)

func TestFailedReloadIsQuotedFromTheLog(t *testing.T) {
	const (
		failed = "[ERR] Failed to reload server configuration: stream import already exists"
		loaded = "[INF] Reloaded server configuration (sha256:12)"
		login  = "[WRN] Auth callout service returned an error: not authorized"
	)
	for log, want := range map[string]string{
		loaded + "\n" + failed + "\n" + login: failed,
		failed + "\n" + loaded + "\n" + login: login,
		"":                                    "",
	} {
		if got := reloadFailure(log); got != want {
			t.Errorf("%q: %q, want %q", log, got, want)
		}
	}
}
