package backend

// MaxLostRanges bounds the lost ranges in the report of a replica.
const MaxLostRanges = 8

// LostRange is a part of a chunk, or of one of its layers, that is damaged on all replicas.
type LostRange struct {
	Volume        VolumeID
	Chunk         ChunkID
	ChunkOff, Len int64
	// Name and VolumeOff are only in the answers of the MDS. Name is "" if it does not know the chunk.
	Name      string
	VolumeOff int64
}
