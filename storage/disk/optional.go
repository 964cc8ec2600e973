package disk

// OpenStored opens a file so that reads return what the disk has: see DropCache.
func OpenStored(fsys FS, path string) (File, error) {
	f, err := fsys.Open(path)
	if err != nil {
		return nil, err
	}
	if err := f.DropCache(); err != nil {
		_ = f.Close() // nothing was written
		return nil, err
	}
	return f, nil
}
