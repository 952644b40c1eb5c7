package accesscmd

import (
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdtest"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

// A printed command creates the claim that it was printed for, and no value is split without a warning.
func TestCommasInClaims(t *testing.T) {
	a, _, stderr := cmdtest.NewApp()
	for _, value := range []string{"a", "CN=a,O=b", `CN=a\,b, O=c`, `a\`, ",,"} {
		want := bus.Claim{Name: "sub", Value: value}
		got, err := parseClaimFlags(a, []string{cmdutil.FormatClaimFlag(want)})
		if err != nil || !slices.Equal(got, []bus.Claim{want}) || stderr.String() != "" {
			t.Errorf("%s becomes %q: %v %s", want, got, err, stderr)
		}
	}
	if got, _ := parseClaimFlags(a, []string{"sub=a,b=c"}); len(got) != 2 || !strings.Contains(stderr.String(), "split into 2 claims") {
		t.Errorf("%q: %s", got, stderr)
	}
}
