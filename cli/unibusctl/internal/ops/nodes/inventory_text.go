package nodes

// EditInventory is like OpenInventory for a text that is not at path yet. Take the result from Bytes.
func EditInventory(path string, text []byte) *InventoryFile {
	return &InventoryFile{Path: path, lines: splitLines(text), opened: text}
}
