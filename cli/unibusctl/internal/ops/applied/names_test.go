package applied

import "testing"

// A renewal from an inventory that lacks a colleague's new node would take its name out of all certificates.
func TestUndoneNames(t *testing.T) {
	current := Items{"node n1": "public=a", "node n4": "public=d", "account shop": "disk=1GB"}
	record := (*Record)(nil).Next(Files{}, current, Revision{})
	withoutNode := Items{"node n1": "public=a", "account shop": "disk=1GB"}
	withoutAccount := current.Without(Account)
	if undone := record.UndoneNames(withoutNode, SeenOf(withoutNode)); len(undone) != 1 {
		t.Errorf("an unseen node: %v", undone)
	}
	if undone := record.UndoneNames(withoutNode, SeenOf(current)); len(undone) > 0 {
		t.Errorf("the operator's own edit: %v", undone)
	}
	if undone := record.UndoneNames(withoutAccount, SeenOf(withoutAccount)); len(undone) > 0 {
		t.Errorf("an unseen account: %v", undone)
	}
}
