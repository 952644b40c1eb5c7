package accessplan

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/internal/control/change"
)

func TestFormerNamesAreNeededOnlyForUnknownUsers(t *testing.T) {
	for text, want := range map[string]bool{
		"users: {root: {}}":                            false,
		"users: {root: {}, newcomer: {}}":              true,
		"sso: {issuer: https://id.example, client: c}": true,
	} {
		f, err := accessfile.Parse(strings.NewReader(text))
		if got := newShop().NeedsFormerNames(f); err != nil || got != want {
			t.Errorf("%s: got %t and %v, want %t", text, got, err, want)
		}
	}
}

// BenchmarkPlanNewUsers plans and previews a file of new services. The time per user must not grow with their number.
func BenchmarkPlanNewUsers(b *testing.B) {
	for _, userCount := range []int{5_000, 50_000} {
		b.Run(fmt.Sprint(userCount), func(b *testing.B) {
			var users, grants strings.Builder
			for i := range userCount {
				fmt.Fprintf(&users, "  u%d: {generate_key: true, machine: true}\n", i)
				fmt.Fprintf(&grants, "      u%d: {presets: [call:s%[1]d]}\n", i)
			}
			f, err := accessfile.Parse(strings.NewReader(fmt.Sprintf("version: 3\nusers:\n%saccounts:\n  shop:\n    users:\n%s", &users, &grants)))
			if err != nil {
				b.Fatal(err)
			}

			s := newShop()
			records := s.records()
			preview := func(request bus.PlanRequest) (bus.PlanPreview, error) {
				response, err := change.PreviewPlanOn(context.Background(), records, s.user("root").SignPub, nil, reencoded(request))
				return reencoded(response), err
			}
			for b.Loop() {
				if plan, err := makeTestPlan(f, s.State, Options{Preview: preview}); err != nil || len(plan.Steps) != 3*userCount {
					b.Fatalf("%d steps: %.300v", len(plan.Steps), err)
				}
			}
		})
	}
}
