//! A real RTSP server (MediaMTX) with one camera, `door`, that plays a video in a loop and needs a password.

use super::executables;
use super::server::{ExternalServer, ServerBinary};
use crate::prerequisite::Prerequisite;
use crate::process::TestProcess;
use anyhow::Result;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The camera's user, and a password with characters that URLs and ffmpeg's scripts treat specially.
pub const USER: &str = "view";
pub const PASSWORD: &str = "s3cr@t'pw/x";

/// MediaMTX accepts such a password only as Base64 of its SHA-256.
const PASSWORD_DIGEST: &str = "i8AarE86nasTThshTwrqETqkhWknaVTQDh8UF7jWHRc=";

/// An RTSP server, and the ffmpeg that feeds it.
pub struct RtspCamera {
    pub server: ExternalServer<MediaMtx>,
    video: PathBuf,
    publisher: Option<TestProcess>,
}

impl RtspCamera {
    /// Starts the camera.
    #[track_caller]
    pub fn start(video: &Path) -> RtspCamera {
        RtspCamera::start_with_tls(video, None)
    }

    /// `tls`: the certificate and the key for [`Self::tls_url`].
    #[track_caller]
    pub fn start_with_tls(video: &Path, tls: Option<(PathBuf, PathBuf)>) -> RtspCamera {
        let cached = std::env::home_dir()
            .map(|home| home.join(".cache/edgeflow/mediamtx/bin/mediamtx"))
            .filter(|path| path.is_file());
        let executable = cached
            .map_or_else(|| executables::find("mediamtx", "mediamtx of conda-forge; install micromamba first"), Ok)
            .required();
        let server = ExternalServer::start(MediaMtx { executable, tls }).unwrap_or_else(|error| panic!("{error:#}"));
        let mut camera = RtspCamera { server, video: video.into(), publisher: None };
        camera.publish();
        camera
    }

    pub fn url(&self) -> String {
        format!("rtsp://127.0.0.1:{}/door", self.server.port(0))
    }

    pub fn tls_url(&self) -> String {
        format!("rtsps://127.0.0.1:{}/door", self.server.port(1))
    }

    /// Starts the video again, as is needed after the server was stopped.
    pub fn publish(&mut self) {
        let mut command = Command::new("ffmpeg");
        command.args("-v error -nostdin -re -stream_loop -1 -i".split(' ')).arg(&self.video);
        command.args("-c copy -rtsp_transport tcp -f rtsp".split(' ')).arg(self.url());
        self.publisher = None;
        self.publisher = Some(TestProcess::start("publisher", command, self.server.home()).expect("ffmpeg starts"));
    }
}

/// The executable of MediaMTX.
pub struct MediaMtx {
    executable: PathBuf,
    tls: Option<(PathBuf, PathBuf)>,
}

impl ServerBinary for MediaMtx {
    const NAME: &'static str = "mediamtx";
    const PORTS: usize = 2;

    fn prepare(&self, home: &Path, ports: &[u16]) -> Result<()> {
        let mut settings = format!(
            "rtspAddress: 127.0.0.1:{}\nrtspTransports: [tcp]\nrtmp: no\nhls: no\nwebrtc: no\nsrt: no\npaths: {{door: {{}}}}\n\
             authInternalUsers:\n- {{user: any, permissions: [{{action: publish}}]}}\n\
             - {{user: {USER}, pass: 'sha256:{PASSWORD_DIGEST}', permissions: [{{action: read}}]}}\n",
            ports[0]
        );
        if let Some((certificate, key)) = &self.tls {
            settings += &format!(
                "rtspEncryption: optional\nrtspsAddress: 127.0.0.1:{}\nrtspServerCert: {}\nrtspServerKey: {}\n",
                ports[1],
                certificate.display(),
                key.display()
            );
        }
        Ok(std::fs::write(home.join("mediamtx.yml"), settings)?)
    }

    fn command(&self, home: &Path, _: &[u16]) -> Command {
        let mut command = Command::new(&self.executable);
        command.arg("mediamtx.yml").current_dir(home);
        command
    }

    fn ready(&self, process: &TestProcess, _: &[u16]) -> bool {
        process.said().contains("[RTSP]")
    }
}
