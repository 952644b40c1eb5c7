package applied

import "slices"

// Edit is one command's change of the inventory.
type Edit struct {
	Changes []Change // from the file as it was to the command's draft
	Named   []Item   // what the command has asked for, also if the file had it already
}

// Others returns the changes of a plan that are not this edit: somebody has written or pulled them, and nobody has confirmed them.
func (e Edit) Others(planned []Change) []Change {
	return slices.DeleteFunc(slices.Clone(planned), e.explains)
}

func (e Edit) explains(planned Change) bool {
	for _, own := range e.Changes {
		if own.Item == planned.Item {
			return own == planned
		}
	}
	return slices.Contains(e.Named, planned.Item) // the command repeats an interrupted run
}
