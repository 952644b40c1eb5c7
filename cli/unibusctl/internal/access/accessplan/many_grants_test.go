package accessplan

import (
	"fmt"
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/access/accessfile"
)

// The new users and the grants of a large file run 32 at a time, and the grants of one user in turn.
func TestFewGrantsRunAtOnce(t *testing.T) {
	const machines = 100
	var users, grants strings.Builder
	for i := range machines {
		fmt.Fprintf(&users, "  pod%d: {generate_key: true, machine: true, default_account: shop}\n", i)
		fmt.Fprintf(&grants, "      pod%d: full\n", i)
	}
	text := fmt.Sprintf("version: 3\nusers:\n%saccounts:\n  shop:\n    users:\n%s  billing:\n    users:\n%[2]s", &users, &grants)
	f, err := accessfile.Parse(strings.NewReader(text))
	if err != nil {
		t.Fatal(err)
	}
	s, _ := stateWithGrants(t)
	plan, err := makeTestPlan(f, s, Options{})
	if err != nil {
		t.Fatal(err)
	}
	keys := map[string]bool{}
	keysOfUsers := map[[2]string]bool{}
	for _, step := range plan.Steps {
		if strings.HasPrefix(step.Description, "add ") && step.Concurrency != 32 {
			t.Fatalf("%d users are added at once", step.Concurrency)
		}
		if strings.HasPrefix(step.Description, "grant account ") {
			keys[step.ConflictKey] = true
			keysOfUsers[[2]string{string(step.Effects[0].User), step.ConflictKey}] = true
		}
	}
	if len(keys) != 32 || len(keysOfUsers) != machines {
		t.Errorf("%d grants run at once, and %d users have %d keys", len(keys), machines, len(keysOfUsers))
	}
}
