package applied

import "testing"

func TestEditExplainsOnlyItsOwnChanges(t *testing.T) {
	const shop, share = "account shop", "share from=shop to=stats subjects=cards.>"
	running := Items{shop: "disk=1GB streams=10"}
	for name, c := range map[string]struct {
		file, draft Items
		others      int
	}{
		"its own raise":                     {running, Items{shop: "disk=1GB streams=30"}, 0},
		"its interrupted run":               {Items{shop: "disk=1GB streams=30"}, Items{shop: "disk=1GB streams=30"}, 0},
		"a drafted share":                   {Items{shop: running[shop], share: "on"}, Items{shop: "disk=1GB streams=30", share: "on"}, 1},
		"another limit of the same account": {Items{shop: "disk=9GB streams=10"}, Items{shop: "disk=9GB streams=30"}, 1},
	} {
		edit := Edit{Changes: Diff(c.file, c.draft), Named: []Item{shop}}
		if got := edit.Others(Diff(running, c.draft)); len(got) != c.others {
			t.Errorf("%s: %v", name, got)
		}
	}
}
