package natsversion

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

func TestOnlyOlderPatchReleasesGetTheSourceBuildWarning(t *testing.T) {
	for version, wantWarning := range map[string]bool{
		"2.15.3": true, "2.15.4": false, "2.15.10": false, "2.16.0": false, "2.15.x": false, "3": false, "": false,
	} {
		if warning := SourceBuildWarning(version); (warning != "") != wantWarning {
			t.Errorf("the warning for %q is %q", version, warning)
		}
	}
}

// The warning must be updated when releases get another nats-server.
func TestSourceBuildWarningNamesTheShippedServer(t *testing.T) {
	pins, err := os.ReadFile("../../tools.mk")
	if err != nil {
		t.Fatal(err)
	}
	match := regexp.MustCompile(`(?m)^SHIPPED_NATS_VERSION +:= v(\S+)$`).FindSubmatch(pins)
	if match == nil {
		t.Fatal("tools.mk doesn't set SHIPPED_NATS_VERSION")
	}

	if warning := SourceBuildWarning("2.15.3"); !strings.Contains(warning, "releases include "+string(match[1])+".") {
		t.Errorf("releases include nats-server %s, but the warning says: %s", match[1], warning)
	}
}
