package client

// Limits of what a server can make the client store, in bytes unless the comment has another
// unit.
const (
	// maxOptionReply: a name and a description of 4096 bytes each fit twice.
	maxOptionReply = 16 << 10
	// maxString is the protocol's limit for names and messages.
	maxString = 4096
	// maxExports bounds a listing, in entries.
	maxExports = 1 << 20
	// maxContexts bounds the contexts of one export, in entries.
	maxContexts = 64
	// maxDescriptors of one block status chunk; the protocol's own limit.
	maxDescriptors = 1 << 20
	// maxErrorChunk: number, length, message, and room for fields of unknown error types.
	maxErrorChunk = maxString + 256
	// maxFragments bounds the separate stretches a read may have arrived in.
	maxFragments = 1 << 16

	// sendBuffer lets a large write into a unix socket without waiting for the server. TCP buffers grow by themselves.
	sendBuffer = 1 << 20

	// defaultWindow is how many requests may be in flight at once.
	defaultWindow = 128
)
