package change

import (
	"errors"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

// A service of level 8 would deny an auditor all access, and drop the role of a group when it rewrites the settings.
func TestAuditorsNeedLevel9(t *testing.T) {
	u := bus.User{Key: bus.RandomPublicKey(), Status: bus.Active, Role: bus.Auditor}
	groups := bus.SSOSettings{Groups: []bus.SSOGroup{{Role: bus.Auditor}}}
	for level, isRefused := range map[stream.Level]bool{stream.Level8: true, stream.Level9: false} {
		state := access.NewTable(access.Keep{}).At(time.Now(), level)
		for what, err := range map[string]error{
			"user":  mayChangeUser(state, Caller{Name: "direct"}, bus.User{}, u),
			"group": checkSSOLevel(state, groups, bus.SSOSettings{}),
		} {
			if got := err != nil && strings.Contains(err.Error(), "level 9"); got != isRefused {
				t.Errorf("a %s at level %d: %v", what, level, err)
			}
		}
	}
}

func TestRefusalForTheLevelNamesTheCommand(t *testing.T) {
	state := access.NewTable(access.Keep{}).At(time.Now(), stream.Level8)
	err := requireLevel(state, stream.Level9, "auditors need")
	var refusal *bus.Error
	if !errors.As(err, &refusal) || refusal.Hint != "unibusctl cluster rollout finish" {
		t.Errorf("the refusal is %#v", err)
	}
}
