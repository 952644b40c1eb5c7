package oldcluster

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/bus"
)

// A login is a URL or a context, and neither its name nor an error has its secret.
func TestResolve(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"old": `{"url": "tls://a:1,b:2", "user": "u", "password": "hunter2"}`, "broken": `{"password": hunter2}`, "proxy": `{"socks_proxy": "x"}`,
	} {
		if err := os.WriteFile(filepath.Join(dir, name+".json"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for from, want := range map[string]string{
		"nats://u:hunter2@a:1":   "nats://a:1",
		"hunter2@a:1":            "nats://a:1",
		"old":                    "tls://a:1,nats://b:2",
		"missing":                "has no context",
		"broken":                 "not valid JSON",
		"proxy":                  "SOCKS",
		"nats://u:hunter2/x@a:1": "--from needs a URL",
		"nats://hunter2/x@a:1":   "--from needs a URL",
		"nats://hunter2,x@a:1":   "--from needs a URL",
		"":                       "such as USER:PASSWORD@HOST",
	} {
		login, err := Source{From: from}.Resolve(dir)
		got := fmt.Sprint(err)
		if err == nil {
			got = login.String()
		}
		if printed := bus.RedactSecrets(got); printed != got {
			t.Errorf("%s: the message is printed as %s", from, printed)
		}
		if !strings.Contains(got, want) || strings.Contains(got, "hunter2") {
			t.Errorf("%s: %s, want %s", from, got, want)
		}
	}
}
