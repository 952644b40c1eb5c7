package client

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/bus"
)

// A hand-written profile either loads, or the error names the correct key. Profiles of this and of
// later releases always load.
func TestProfileReportsMisspelledKeys(t *testing.T) {
	const whole = `{"api_urls": ["https://n1:8470"], "nats_urls": ["tls://n1:4250"], "ca": "ca.crt", "identity": "identity.nk"`
	for _, tt := range []struct{ text, refused string }{
		{whole + "}", ""},
		{"\ufeff" + strings.ReplaceAll(whole, ", ", ",\r\n") + "}\r\n", ""},
		{whole + `, "trust": "t", "ops_seed": "ops.nk", "invite": "00"}`, ""},
		{whole + `, "trusted_admins": [], "api_urls_v6": [], "location": "cage 4"}`, ""},
		{`{"API_URLS": ["https://n1:8470"], "nats_urls": [], "ca": "ca.crt", "identity": "i"}`, ""},
		{`{"ca": "ca.crt", "identity": "i"}`, ""}, // variables name the cluster
		{strings.Replace(whole, "api_urls", "api_url", 1) + "}", `"api_url" in place of "api_urls"`},
		{strings.Replace(whole, "api_urls", "apiUrls", 1) + "}", `"apiUrls" in place of "api_urls"`},
		{strings.Replace(whole, "nats_urls", "nats", 1) + "}", `"nats" in place of "nats_urls"`},
		{strings.Replace(whole, `"ca"`, `"ca_file"`, 1) + "}", `"ca_file" in place of "ca"`},
	} {
		dir := t.TempDir()
		requireNoError(t, os.WriteFile(filepath.Join(dir, profileFile), []byte(tt.text), 0o600))
		p, err := readProfile(dir)
		if tt.refused != "" {
			requireError(t, err, bus.Invalid, tt.refused)
			continue
		}
		if requireNoError(t, err); p.CA != filepath.Join(dir, "ca.crt") {
			t.Errorf("%s: %+v", tt.text, p)
		}
	}
}
