"""Real NFS and SMB shares in a guest kernel, and the programs that tests run on them."""
