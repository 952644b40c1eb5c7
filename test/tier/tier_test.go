package tier

import (
	"fmt"
	"strings"
	"testing"
)

func TestSelection(t *testing.T) {
	for _, c := range []struct {
		tier, highest, pattern string
		want                   bool
	}{
		{"quick", "quick", "", true},
		{"slow", "quick", "", false},
		{"slow", "", "", true},
		{"long", "", "", false},
		{"long", "", "TestDisk", false},
		{"long", "", "^TestDiskFull$/part", true},
		{"long", "", "TestOther|TestDiskFull", true},
		{"long", "slow", "TestDiskFull", false},
		{"quick", "long", "", true},
	} {
		if got := isSelected("TestDiskFull", c.tier, c.highest, c.pattern); got != c.want {
			t.Errorf("%+v: selected: %t", c, got)
		}
	}
}

// recorder keeps the message of a fatal error.
type recorder struct {
	testing.TB
	fatal string
}

func (r *recorder) Fatalf(format string, args ...any) { r.fatal = fmt.Sprintf(format, args...) }

func TestUndeclaredTestIsRefused(t *testing.T) {
	r := &recorder{TB: t}
	RequireDeclared(r)
	if !strings.Contains(r.fatal, "its first statement must be tier.Quick(t)") {
		t.Errorf("without a tier: %q", r.fatal)
	}
	Quick(t)
	t.Run("part", func(t *testing.T) { RequireDeclared(t) })
}

func TestQuickTestBuildsNothing(t *testing.T) {
	for tier, wantRefusal := range map[string]bool{"": true, "quick": true, "slow": false, "long": false} {
		declared.Delete(t.Name())
		if tier != "" {
			declared.Store(t.Name(), tier)
		}
		r := &recorder{TB: t}
		RefuseQuick(r, "a release")
		if isRefused := strings.Contains(r.fatal, "needs a release"); isRefused != wantRefusal {
			t.Errorf("tier %q: %q", tier, r.fatal)
		}
	}
}
