//! Reads `objectStoreEndpoint`, and decides whether requests name the bucket in the host name or in the path.

use reqwest::Url;

/// It stands for the bucket at the start of a host name.
const BUCKET_PLACEHOLDER: &str = "://{bucket}.";
/// Alibaba OSS and Huawei OBS reject a bucket in the path. Each entry has a part of their host names, and the domain.
const VIRTUAL_HOSTED_SERVICES: [(&str, &str); 3] =
    [("oss-", ".aliyuncs.com"), ("obs.", ".myhuaweicloud.com"), ("obs.", ".myhuaweicloud.eu")];

pub(super) struct S3Endpoint {
    pub(super) url: String,
    /// The host name of `url` begins with the bucket.
    pub(super) is_virtual_hosted: bool,
}

impl S3Endpoint {
    /// No error quotes the text, because its options may be secrets.
    pub(super) fn parse(text: &str, bucket: &str) -> Result<Self, &'static str> {
        let expanded = text.replacen(BUCKET_PLACEHOLDER, &format!("://{bucket}."), 1);
        if expanded.contains(['{', '}']) {
            return Err("objectStoreEndpoint may have {bucket} only as the first part of its host name");
        }
        let url = Url::parse(&expanded).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let url = url.ok_or("objectStoreEndpoint must be a URL with http:// or https://")?;
        if url.query().or(url.fragment()).is_some() {
            return Err(
                "objectStoreEndpoint takes no options: remove its ? or #, and set a region in objectStoreRegion",
            );
        }
        let host = url.host_str().unwrap_or_default();
        let needs_bucket =
            VIRTUAL_HOSTED_SERVICES.iter().any(|&(part, domain)| host.contains(part) && host.ends_with(domain));
        let mut url = url.as_str().trim_end_matches('/').to_owned();
        if needs_bucket && !host.starts_with(&format!("{bucket}.")) {
            url = url.replacen("://", &format!("://{bucket}."), 1);
        }
        Ok(Self { url, is_virtual_hosted: needs_bucket || text.contains(BUCKET_PLACEHOLDER) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_is_in_the_host_name_when_the_service_or_the_placeholder_asks_for_it() {
        for (text, url, is_virtual_hosted) in [
            ("https://oss-cn-hangzhou.aliyuncs.com", "https://mq.oss-cn-hangzhou.aliyuncs.com", true),
            ("https://s3.oss-cn-hangzhou.aliyuncs.com/", "https://mq.s3.oss-cn-hangzhou.aliyuncs.com", true),
            ("https://mq.oss-cn-hangzhou.aliyuncs.com", "https://mq.oss-cn-hangzhou.aliyuncs.com", true),
            ("https://obs.cn-north-4.myhuaweicloud.com", "https://mq.obs.cn-north-4.myhuaweicloud.com", true),
            ("http://{bucket}.s3.example:9000", "http://mq.s3.example:9000", true),
            // A server may have the name of its bucket, or be behind a load balancer of Alibaba.
            ("https://mq.example/storage/s3", "https://mq.example/storage/s3", false),
            ("http://alb-7.cn-hangzhou.alb.aliyuncs.com", "http://alb-7.cn-hangzhou.alb.aliyuncs.com", false),
        ] {
            let endpoint = S3Endpoint::parse(text, "mq").unwrap();
            assert_eq!((endpoint.url.as_str(), endpoint.is_virtual_hosted), (url, is_virtual_hosted), "{text}");
        }
    }
}
