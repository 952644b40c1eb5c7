package applied

import "slices"

// Edit is the change that one command makes to the inventory.
type Edit struct {
	Changes []Change // the differences between the file and the command's edited draft
	Named   []Item   // the items that the command asked for, even if the file already had them
}

// Others returns the planned changes that this edit doesn't account for. Someone has written or pulled them into the
// files, and nobody has confirmed them yet.
func (e Edit) Others(planned []Change) []Change {
	return slices.DeleteFunc(slices.Clone(planned), e.accountsFor)
}

// accountsFor reports whether a planned change is the result of this edit.
func (e Edit) accountsFor(planned Change) bool {
	for _, edited := range e.Changes {
		if edited.Item == planned.Item {
			return edited == planned
		}
	}
	return slices.Contains(e.Named, planned.Item) // the command is repeating an interrupted run
}
