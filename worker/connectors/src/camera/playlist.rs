//! Lists the video files of a camera whose address is a file, a folder or a glob, in the order in which they are played.

use super::address::RevealedAddress;
use crate::error::{Error, Result};
use crate::filesystem::listing::list_paths;
use crate::filesystem::order::pad_numbers;
use std::path::Path;

const VIDEO_EXTENSIONS: &str = "264 265 3gp asf avi dav flv h264 h265 hevc ivf m2ts m4v mjpeg mjpg mkv mov mp4 mpeg mpg mts nut ogv ts vob webm wmv y4m";

const WILDCARDS: [char; 3] = ['*', '?', '['];

/// The video files of one camera.
pub struct Playlist {
    /// At least one path.
    pub paths: Vec<String>,
    /// The other files beside the videos, such as a recorder's thumbnails and indexes.
    pub ignored: Vec<String>,
    /// The folder that contains all files. None if the address is a single file.
    folder: Option<String>,
}

impl Playlist {
    pub fn list_files(address: &RevealedAddress) -> Result<Playlist> {
        let url = address.url.as_str();
        let folder = match url.find(WILDCARDS) {
            _ if Path::new(url).is_dir() => url,
            Some(wildcard) if !Path::new(url).exists() => url[..wildcard].trim_end_matches(|it| it != '/'),
            _ => return Ok(Playlist { paths: vec![url.into()], ignored: Vec::new(), folder: None }),
        };

        let mut paths = list_paths(url).map_err(|error| error.with_message(address.hide(&error.message)))?;
        if paths.is_empty() {
            return Err(Error::invalid(address.hide(&format!("path \"{url}\" has no regular files"))));
        }
        paths.sort_by_cached_key(|path| pad_numbers(path));

        let has_videos = paths.iter().any(|path| has_video_extension(path));
        let (paths, ignored) = paths.into_iter().partition(|path| !has_videos || has_video_extension(path));
        Ok(Playlist { paths, ignored, folder: Some(folder.trim_start_matches("./").into()) })
    }

    /// The path of a file below the folder. None if the address is a single file.
    pub fn get_name(&self, index: usize) -> Option<&str> {
        let path = Path::new(self.paths[index].trim_start_matches("./"));
        path.strip_prefix(self.folder.as_ref()?).unwrap_or(path).to_str()
    }
}

fn has_video_extension(path: &str) -> bool {
    Path::new(path)
        .extension()
        .is_some_and(|found| VIDEO_EXTENSIONS.split(' ').any(|known| found.eq_ignore_ascii_case(known)))
}
