package natsperm

import (
	"testing"

	"unibus.internal/bus"
)

// A copy of a stored grant has the same permissions, although its new holder has no earlier grant.
func TestNamedSharedAccessSurvivesDefaults(t *testing.T) {
	for _, stored := range []bus.AccountRights{
		{Mode: bus.AccountSubscribeOnly},
		bus.SubscribeOnlyRights(), bus.ReadOnlyRights(),
		{Mode: bus.AccountFull},
		{Mode: bus.AccountPatterns, Presets: []bus.Preset{"call:a"}, Subscribe: bus.SubjectPatterns{Allow: []string{"*.events"}}},
	} {
		copied := stored.WithSharedAccessNamed().WithDefaults()
		if copied.Validate() != nil || !copied.Equal(stored) || !Includes(copied, stored) || !Includes(stored, copied) {
			t.Errorf("the copy of %s is %+v", stored, copied)
		}
	}
}
