package accessplan

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/internal/control/record"
)

// A large plan is previewed in several requests. Each of them has the new rooms of its users, even if another has the
// owner, and the new admin who takes over from the old one.
func TestLargePlanIsPreviewedInParts(t *testing.T) {
	const userCount = 2*maxUsersPerPreview + 1
	var users, members strings.Builder
	for i := range userCount {
		fmt.Fprintf(&users, "u%04d: {key: %s}, ", i, record.RandomPublicKey().NKey())
		fmt.Fprintf(&members, "u%04d: reader, ", i)
	}
	file := fmt.Sprintf("users: {%s root: {}, zoe: {key: @new, role: admin}}\nrooms: {lab: {members: {%s zoe: owner}}}", &users, &members)
	f, err := accessfile.Parse(strings.NewReader("version: 3\n" + strings.ReplaceAll(file, "@new", record.RandomPublicKey().NKey())))
	if err != nil {
		t.Fatal(err)
	}

	s := newShop()
	var requests, changes int
	plan, err := makeTestPlan(f, s.State, Options{Preview: func(request bus.PlanRequest) (bus.PlanPreview, error) {
		requests++
		changes += len(request.Changes)
		return s.preview(request)
	}})
	if err != nil || plan.Obstacle != nil {
		t.Fatalf("%.300v, %v", err, plan.Obstacle)
	}

	const sharedSteps = 3 // add zoe, create the room, demote root
	if requests != 3 || changes > len(plan.Steps)+sharedSteps*requests {
		t.Errorf("%d steps took %d requests with %d changes", len(plan.Steps), requests, changes)
	}
	for _, step := range plan.Steps {
		if isAboutRoom := strings.Contains(step.Description, "room lab"); isAboutRoom && (len(step.Effects) != 1 || len(step.Effects[0].Rooms) != 1) {
			t.Fatalf("%s has the effects %+v", step.Description, step.Effects)
		}
	}
}

// Without a preview there are no safety checks, and so there is no plan, unless it has nothing to check.
func TestPlanNeedsItsPreview(t *testing.T) {
	errNoPreview := errors.New("no preview")
	s := newShop()
	s.member("ops", "bob", bus.Writer)
	o := Options{Preview: func(bus.PlanRequest) (bus.PlanPreview, error) { return bus.PlanPreview{}, errNoPreview }}

	for text, want := range map[string]error{"users: {bob: {status: suspended}}": errNoPreview, "users: {bob: {}}": nil} {
		f, err := accessfile.Parse(strings.NewReader(text))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := makeTestPlan(f, s.State, o); !errors.Is(err, want) {
			t.Errorf("%s: %v, want %v", text, err, want)
		}
	}
}
