package rollout

import (
	"cmp"
	"slices"
	"strings"

	"unibus.internal/internal/natsd/natsversion"
)

// ServerVersions holds the versions of nats-server before and after a plan that changes the binaries.
type ServerVersions struct {
	From []string `json:"from"` // more than one during an upgrade
	To   string   `json:"to"`   // empty if it is unknown
}

func (v ServerVersions) String() string {
	if slices.Equal(v.From, []string{v.To}) {
		return "nats-server stays at " + v.To
	}
	const unknown = "an unknown version"
	return "nats-server changes from " + cmp.Or(strings.Join(v.From, " and "), unknown) + " to " + cmp.Or(v.To, unknown)
}

// serverVersions returns the nats-server versions that the nodes run now (From), and the version that they will run
// after the plan (To). It returns nil if the plan neither installs binaries nor restarts a server into a version that
// an earlier command installed.
func (f clusterFacts) serverVersions() *ServerVersions {
	v := &ServerVersions{From: []string{}}
	isRelevant := f.InstallsPrograms

	for _, n := range f.Nodes {
		from := cmp.Or(n.Running.Version, n.ServerVersion) // the installed version, if no server is running
		if from != "" && !slices.Contains(v.From, from) {
			v.From = append(v.From, from)
		}
		if switchesVersion := from != n.NextServerVersion && f.planNode(n).restartsServer(); switchesVersion || f.InstallsPrograms {
			isRelevant = true
			v.To = cmp.Or(n.NextServerVersion, v.To)
		}
	}

	if !isRelevant {
		return nil
	}
	return v
}

func (v ServerVersions) warnings() []string { return natsversion.Warnings(v.To) }
