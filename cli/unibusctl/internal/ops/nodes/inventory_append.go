package nodes

// Append adds lines, which may have comments, at the end.
func (f *InventoryFile) Append(text string) { f.lines = append(f.lines, splitLines([]byte(text))...) }
