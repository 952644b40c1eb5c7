package accessplan

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
)

// recordedSetups remembers what each new user was added with.
type recordedSetups map[bus.Handle]string

func (r recordedSetups) AddUserWith(_ context.Context, _ bus.UserKey, name bus.Handle, _ bus.Role, setup bus.UserSetup) (bus.Change, error) {
	r[name] = fmt.Sprintf("machine %t, no key %t, %d grants", setup.Machine, setup.DisableKey, len(setup.Grants))
	return bus.Change{Verified: true}, nil
}

// A grant is made early only if no step that limits the user comes before it.
func TestNewUserTakesOneRequest(t *testing.T) {
	const service = "generate_key: true, machine: true"
	setups := recordedSetups{}
	plan, err := newShop().plan(`
users:
  web: {`+service+`, key_disabled: true, default_account: shop}
  temp: {`+service+`, expires: 2099-01-01}
  idle: {`+service+`, status: suspended}
accounts:
  shop: {users: {web: {access: full, expires: 2099-01-01, then: {access: subscribe-only}}, temp: full, idle: full}}`, Options{Users: setups})
	if err != nil {
		t.Fatal(err)
	}

	var separate []string
	for _, step := range plan.Steps {
		if !strings.HasPrefix(step.Description, "add user") && step.IsMadeEarly == nil {
			separate = append(separate, strings.Join(strings.Fields(step.Description)[:2], " "))
		} else if result, err := step.Do(t.Context(), nil); err != nil || !result.Change.Verified {
			t.Errorf("%s: %+v, %v", step.Description, result, err)
		}
	}

	if want := []string{"set the", "suspend idle", "grant account", "grant account"}; !slices.Equal(separate, want) {
		t.Errorf("the separate steps are %q", separate)
	}
	const onlyMachine = "machine true, no key false, 0 grants"
	if setups["web"] != "machine true, no key true, 2 grants" || setups["temp"] != onlyMachine || setups["idle"] != onlyMachine {
		t.Errorf("%q", setups)
	}
}
