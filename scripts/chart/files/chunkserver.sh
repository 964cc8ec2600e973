exec curve-nbd chunkserver --data-dir /data/chunks --listen "$address:6710" --machine "$NODE" --zone "$zone" "$@"
