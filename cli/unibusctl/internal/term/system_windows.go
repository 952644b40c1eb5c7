package term

// This fallback is untested on Windows. docs/operate/install.md lists its limitations.

func ignoreSIGTTIN() {}
